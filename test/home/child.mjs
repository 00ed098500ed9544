/**
 * A child process that writes to home as an owner does, until the process is killed. It prints a line for each durable
 * write: 'decided N' once a batch with command N has committed, and 'kept N' once home has stored command N as a
 * waiting command.
 *
 * Every third command is stored first and applied later. On PostgreSQL, every other batch sends its writes together
 * with the commit, as a batch of table commands does.
 */
import { writeSync } from 'node:fs'

// `dataDir` is either a folder or the URL of a PostgreSQL database that is used as home.
const { dist, dataDir, names, schema, until } = JSON.parse(process.argv[2])
const { openHome } = await import(`${dist}/home/open.js`)
const { sqlite } = await import(`${dist}/entries/sqlite.js`)
const { postgres } = await import(`${dist}/entries/postgres.js`)
const writeLine = (text) => writeSync(1, `${text}\n`)

const home = await openHome({
  app: 'crash',
  dataDir,
  databases: names.map((name) => (dataDir.startsWith('postgres:') ? postgres(name, { url: dataDir }) : sqlite(name, { schema }))),
  home: names[0],
  databaseWaitMs: 0,
  statementTimeoutMs: 1_000,
  outcomeRetentionMs: 86_400_000,
  queue: null,
})

const entryOf = (position) => ({
  position,
  key: `k${position % 5}`,
  id: `id-${position}`,
  command: 'thing.do',
  tenant: 'default',
  caller: '',
  input: '{}',
  digest: 'digest',
  acceptedAt: 1,
  attempts: 0,
  kills: 0,
  suspect: false,
})

let batches = 0

async function decide(positions, done) {
  const ids = positions.map((position) => `id-${position}`)
  const mayDefer = batches++ % 2 === 1
  const batch = await home.begin(names, ids, mayDefer)
  const fresh = positions.filter((position) => !batch.outcomes.has(`id-${position}`))
  const rows = fresh.map((position) => ({ id: `id-${position}`, n: position, note: 'x'.repeat(200) }))
  const write = () =>
    Promise.all([
      ...names.map((name) => batch.database(name).insertMany('item', rows)),
      batch.database(names[0]).upsertMany('total', 'one', [{ one: 1, n: fresh.length }], { add: ['n'] }),
    ])
  // If a deferred write fails, the commit reports it.
  if (mayDefer && batch.together !== undefined) batch.together(write, true).catch(() => {})
  else await write()
  const outcomes = fresh.map((position) => ({ id: `id-${position}`, status: 'committed', digest: 'digest', body: '{}', position, at: 1 }))
  const { visible } = await batch.commit({ position: next - 1, outcomes, done, parked: [], blocked: [], dead: [], events: [], stale: [] })
  await visible
  for (const position of positions) writeLine(`decided ${position}`)
}

let next = home.firstPosition
writeLine('ready')
while (next <= until) {
  const entry = entryOf(next)
  await home.append([entry])
  writeLine(`kept ${next}`)
  next += 3
  await decide([next - 2, next - 1], [])
  const waiting = await home.read({ after: 0, limit: 2, bytesMax: 1_000_000 })
  if (waiting.length === 2) {
    const positions = waiting.map(({ position }) => position)
    await decide(positions, positions)
  }
}
await home.close()
writeLine('closed')
