/**
 * Kills the coordinator with SIGKILL at every named crash point of a transaction on real servers. Then kills the
 * recovering process at each crash point of recovery.
 *
 * A separate process then checks that each transaction committed in all databases or in none, that no branch is still
 * prepared, and that no money was lost or created.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import type { Participant } from '../../../databases/participant-contract.ts'
import { mysql } from '../../../entries/mysql.ts'
import { postgres } from '../../../entries/postgres.ts'
import { sqlite } from '../../../entries/sqlite.ts'
import { type TransactionCrashPointName, transactionCrashPointNames } from '../../../std/crash-point.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { type Deployment, openDeployment } from './deployment-databases.ts'
import { listDoubts } from './in-doubt.ts'

const missing = serverMissing('postgres') ?? serverMissing('mariadb')
const schema = `create table if not exists account (name varchar(40) primary key, balance bigint not null);
  create table if not exists entry (id varchar(40) primary key, amount bigint not null)`
const transfers = 3
/** Each test starts dozens of processes in sequence, which is slow on a busy machine. */
const timeout = 900_000

interface DatabaseLocation {
  readonly name: string
  readonly engine: 'postgres' | 'mysql' | 'sqlite'
  /** The database URL, or the file path for SQLite. */
  readonly url: string
}

interface WorkerOutput {
  readonly begun: string[]
  readonly done: string[]
  readonly killed: boolean
}

describe.skipIf(missing !== null)(`a coordinator that is killed${missing === null ? '' : ` (${missing})`}`, { timeout }, () => {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-crash-'))
  const places: Record<string, DatabaseLocation> = {}

  beforeAll(async () => {
    for (const [name, engine] of [
      ['p', 'postgres'],
      ['q', 'postgres'],
      ['m', 'mysql'],
      ['w', 'mysql'],
      ['s', 'sqlite'],
    ] as const) {
      const url = engine === 'sqlite' ? join(folder, 'shop.sqlite') : await newDatabase(engine === 'mysql' ? 'mariadb' : engine)
      places[name] = { name, engine, url }
      const participant = await connect(places[name])
      await participant.migrate()
      const branch = await participant.begin({ gid: `setup_${name}`, statementTimeoutMs: 5_000 })
      await branch.database.insertMany('account', [{ name: 'x', balance: 1_000 }])
      await branch.commit()
      await participant.close()
    }
  })
  afterAll(() => rmSync(folder, { recursive: true, force: true }))

  const sets: Record<string, { readonly names: readonly string[]; readonly home?: string; readonly visits?: readonly number[] }> = {
    'all four': { names: ['p', 'm', 'q', 'w'], visits: [2] },
    'two, and a third that is home': { names: ['m', 'q', 'p'], home: 'p', visits: [2] },
    'SQLite alone': { names: ['s'] },
    'PostgreSQL, MariaDB and SQLite': { names: ['p', 'm', 's'], visits: [2] },
  }
  /** The crash points that a transaction with only one database never reaches. */
  const ofSeveral: readonly TransactionCrashPointName[] = ['transaction.between-prepares', 'transaction.between-commits']
  const own = transactionCrashPointNames.filter((name) => name.startsWith('transaction.'))
  const ofRecovery = transactionCrashPointNames.filter((name) => name.startsWith('recovery.'))
  let from = 0
  const visited = new Set<TransactionCrashPointName>()

  for (const [title, { names, home, visits = [1, 2] }] of Object.entries(sets)) {
    test(`commits atomically in ${title}, at every crash point of the transaction and of its recovery`, async () => {
      const databases = names.map((name) => places[name] as DatabaseLocation)
      for (const [index, point] of own.entries()) {
        if (names.length === 1 && ofSeveral.includes(point)) continue
        // SQLite commits can be so fast that a single cleanup covers all transfers. The crash point before the cleanup is then
        // reached only once.
        for (const visit of names.length === 1 && point === 'transaction.before-forget' ? [1] : visits) {
          const where = `${title}, ${point}:${visit}`
          from += transfers
          const work = await run({ mode: 'work', databases, home, transfers, from }, `${point}:${visit}`)
          expect(work.killed, `${where} was not visited`).toBe(true)
          visited.add(point)
          // In every second run, also kill the first process that attempts the recovery.
          if (visit === 2) {
            const killer = ofRecovery[(index * 2 + visit) % ofRecovery.length] as TransactionCrashPointName
            if ((await run({ mode: 'recover', databases, home }, `${killer}:1`)).killed) visited.add(killer)
          }
          await run({ mode: 'recover', databases, home })
          await check(
            names.filter((name) => name !== home),
            databases,
            work,
            where,
          )
        }
      }
    })
  }

  test('reaches every crash point', () => {
    expect([...visited].sort()).toEqual([...transactionCrashPointNames].sort())
  })

  async function check(names: readonly string[], databases: readonly DatabaseLocation[], work: WorkerOutput, where: string): Promise<void> {
    const deployment: Deployment = await openDeployment({ deployment: 'crash', databases: await Promise.all(databases.map(connect)) })
    try {
      for (const participant of deployment.participants.values())
        expect(await participant.prepared('crash_'), `${where}: prepared`).toEqual([])
      expect(await listDoubts(deployment), where).toEqual([])
      for (const id of work.begun) {
        const found: string[] = []
        for (const name of names) if ((await deployment.participant(name).reader.selectIn('entry', 'id', [id])).length > 0) found.push(name)
        if (found.length > 0 || work.done.includes(id)) expect(found, `${where}: ${id} is not in all`).toEqual(names)
      }
      for (const name of names) {
        const [account] = await deployment.participant(name).reader.selectIn('account', 'name', ['x'])
        const entries = await deployment.participant(name).reader.sql<{ amount: bigint }>`select amount from entry`
        const sum = entries.reduce((total, { amount }) => total + BigInt(amount), 0n)
        expect(BigInt(account?.['balance'] as number), `${where}: balance of ${name}`).toBe(1_000n + sum)
      }
    } finally {
      await Promise.all([...deployment.participants.values()].map((each) => each.close()))
    }
  }
})

function connect(location: DatabaseLocation | undefined): Promise<Participant> {
  const { name, engine, url } = location as DatabaseLocation
  if (engine === 'sqlite') return sqlite(name, { file: url, schema }).connect()
  return engine === 'postgres' ? postgres(name, { url, schema }).connect() : mysql(name, { url, schema }).connect()
}

async function run(spec: Readonly<Record<string, unknown>>, crashAt?: string): Promise<WorkerOutput> {
  const child = spawn(
    process.execPath,
    [fileURLToPath(new URL('../../../../test/support/transaction/worker.mjs', import.meta.url)), JSON.stringify(spec)],
    {
      stdio: ['ignore', 'pipe', 'inherit'],
      env: { ...process.env, ...(crashAt === undefined ? {} : { HEADRACE_CRASH_POINT: crashAt }) },
    },
  )
  const begun: string[] = []
  const done: string[] = []
  const lines = createInterface({ input: child.stdout })
  lines.on('line', (text) => {
    const line = JSON.parse(text) as { readonly begun?: string; readonly done?: string }
    if (line.begun !== undefined) begun.push(line.begun)
    if (line.done !== undefined) done.push(line.done)
  })
  const [[code, signal]] = (await Promise.all([once(child, 'exit'), once(lines, 'close')])) as [[number | null, string | null], unknown]
  if (signal === null && code !== 0) throw new Error(`the ${String(spec['mode'])} process ended with code ${code}`)
  return { begun, done, killed: signal === 'SIGKILL' }
}
