/**
 * Tests two nodes while one tenant sends more commands than they can write. Nine other tenants each send
 * less than their fair share.
 */
import { fileURLToPath } from 'node:url'
import { expect, test } from 'vitest'
import { postgres } from '../../src/entries/postgres.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { type Node, post, startNode } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

const app = fileURLToPath(new URL('overload-app.mjs', import.meta.url))
const schema = 'create table if not exists note (id text primary key, n bigint not null)'

/** The number of requests that the greedy tenant always has in flight. It is twice as many as may wait. */
const greedyAtOnce = 100
const small = Array.from({ length: 9 }, (_, index) => `small-${index}`)
const ofEachSmall = 100

const missing = serverMissing('postgres')
const name = `a greedy tenant is refused, other tenants are served, and the responses match the stored data${skipSuffix(missing)}`

test.skipIf(missing !== null)(name, { timeout: 600_000 }, async ({ onTestFinished }) => {
  const url = await newDatabase('postgres')
  const participant = await postgres('notes', { url, schema }).connect()
  await participant.migrate()
  onTestFinished(() => participant.close())
  const nodes: Node[] = []
  for (let index = 0; index < 2; index++) {
    const node = await startNode(app, temporaryFolder(), [], { environment: { NOTES_URL: url } })
    onTestFinished(async () => void (await node.stop('SIGKILL')))
    nodes.push(node)
  }

  const written: string[] = []
  let sent = 0
  /** Sends one command for the tenant. Returns true if the command was committed. */
  const send = async (tenant: string): Promise<boolean> => {
    const id = `${tenant}-${++sent}`
    const { status, body } = await post(nodes[sent % nodes.length]?.url as string, 'note.add', id, {}, { 'x-tenant': tenant })
    if (status === 200) written.push(id)
    else expect({ status, body }).toMatchObject({ status: 503, body: { code: 'queue-slow', retryAfter: 1 } })
    return status === 200
  }

  let over = false
  onTestFinished(() => {
    over = true
  })
  const overloaded = Promise.withResolvers<void>()
  let ofGreedy = 0
  const greedy = Array.from({ length: greedyAtOnce }, async () => {
    while (!over) {
      if (await send('greedy')) ofGreedy += 1
      else overloaded.resolve()
    }
  })
  await Promise.race([overloaded.promise, Promise.all(greedy)])
  const ofSmall = await Promise.all(
    small.map(async (tenant) => {
      let count = 0
      for (let n = 0; n < ofEachSmall; n++) if (await send(tenant)) count += 1
      return count
    }),
  )
  over = true
  await Promise.all(greedy)

  expect(Math.min(...ofSmall)).toBeGreaterThanOrEqual(ofEachSmall * 0.9)
  // The greedy tenant gets the capacity that the other tenants do not use.
  expect(ofGreedy).toBeGreaterThan(ofEachSmall)
  const rows = await participant.reader.sql`select id from note`
  expect(rows.map(({ id }) => String(id)).toSorted()).toEqual(written.toSorted())
})
