/**
 * Tests an fsync failure in the SQLite commit that stores a transaction's decision. The commit may or may not be on
 * disk. So the caller must receive an unknown result, and the process must write nothing more. The next process reads
 * the real result, and commits or rolls back the other databases to match.
 *
 * strace makes the n-th fsync of the process fail once. A retry would succeed, so the test checks in the strace output
 * that no retry happened.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { postgres } from '../../../entries/postgres.ts'
import { sqlite } from '../../../entries/sqlite.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { openDeployment } from './deployment-databases.ts'
import { listDoubts } from './in-doubt.ts'
import { skipSuffix, whyNoStrace } from '../../../../test/crash/disk.ts'

const skipReason = whyNoStrace() ?? serverMissing('postgres')
const schema = `create table if not exists account (name varchar(40) primary key, balance bigint not null);
  create table if not exists entry (id varchar(40) primary key, amount bigint not null)`
const syncs = 'fdatasync,fsync'
/** The test fails each of the first `failingMax` fsync calls in turn. These calls cover opening the file and the commits that follow. */
const failingMax = 6
const transfers = 3
/** Each test starts dozens of processes in sequence, which is slow on a busy machine. */
const timeout = 900_000
/**
 * With these limits, the worker process exits quickly even though its transactions cannot finish. It also deletes no
 * decisions or markers before it exits.
 */
const limits = { settleWaitMs: 100, phase2WaitMs: 100, closeTimeoutMs: 500, forgetEveryMs: 60_000 }

interface Line {
  readonly begun?: string
  readonly done?: string
  readonly failed?: string
  readonly code?: string
}

describe.skipIf(skipReason !== null)(`an fsync that fails in the commit of home${skipSuffix(skipReason)}`, { timeout }, () => {
  let url: string
  const folder = mkdtempSync(join(tmpdir(), 'headrace-fsync-'))
  const places = (): Record<string, { name: string; engine: 'postgres' | 'sqlite'; url: string }> => ({
    p: { name: 'p', engine: 'postgres', url },
    s: { name: 's', engine: 'sqlite', url: join(folder, 'shop.sqlite') },
  })
  const deployment = async () =>
    openDeployment({
      deployment: 'crash',
      databases: [postgres('p', { url, schema }), sqlite('s', { file: join(folder, 'shop.sqlite'), schema })],
    })

  beforeAll(async () => {
    url = await newDatabase('postgres')
    const { participants, close } = await deployment()
    for (const participant of participants.values()) {
      await participant.migrate()
      const branch = await participant.begin({ gid: `setup_${participant.name}`, statementTimeoutMs: 5_000 })
      await branch.database.insertMany('account', [{ name: 'x', balance: 1_000 }])
      await branch.commit()
    }
    await close()
  })
  afterAll(() => rmSync(folder, { recursive: true, force: true }))

  let from = 0
  for (const names of [['s'], ['p', 's']]) {
    test(`is reported as unknown, is not retried, and is resolved by the next process: ${names.join(' and ')}`, async () => {
      const databases = names.map((name) => places()[name])
      const met = new Set<string>()
      for (let failing = 1; failing <= failingMax; failing += 1) {
        const { lines, made } = await work(databases, failing)
        const codes = lines.flatMap(({ code }) => code ?? [])
        for (const code of codes) met.add(code)
        if (codes.length > 0) {
          const [first, ...later] = codes
          // With two databases, the coordinator's registration is synced first, before anything is prepared.
          const isRegistration = names.length > 1 && !met.has('transaction-unknown')
          expect(first, `fsync ${failing}`).toBe(isRegistration ? 'storage-failed' : 'transaction-unknown')
          for (const code of later) expect(code, `fsync ${failing}`).toBe('storage-failed')
          const failed = made.findIndex((line) => line.includes('INJECTED'))
          expect(failed, made.join('\n')).toBeGreaterThanOrEqual(0)
          expect(made.slice(failed + 1)).toEqual([])
        }
        expect((await run({ mode: 'recover', databases })).ended).toBe(0)
        await check(names, lines)
      }
      // Check that at least one of the failed fsync calls belonged to a commit.
      expect([...met].sort()).toEqual(['storage-failed', 'transaction-unknown'])
    })
  }

  async function work(databases: readonly unknown[], failing: number): Promise<{ lines: readonly Line[]; made: string[] }> {
    const record = join(folder, `record-${from}`)
    const inject = ['-e', `inject=${syncs}:error=EIO:when=${failing}`]
    from += transfers
    const { lines } = await run({ mode: 'work', databases, transfers, from, limits, faulty: true }, [
      ...['strace', '-D', '-f', '-qq', '-y', '-o', record, '-e', `trace=${syncs}`],
      ...inject,
    ])
    return {
      lines,
      made: readFileSync(record, 'utf8')
        .split('\n')
        .filter((line) => /f(data)?sync\(/.test(line)),
    }
  }

  async function check(names: readonly string[], lines: readonly Line[]): Promise<void> {
    const now = await deployment()
    try {
      expect(await now.participant('p').prepared('crash_')).toEqual([])
      expect(await listDoubts(now)).toEqual([])
      const done = lines.map((line) => line.done)
      for (const { begun: id } of lines) {
        if (id === undefined) continue
        const found: string[] = []
        for (const name of names) if ((await now.participant(name).reader.selectIn('entry', 'id', [id])).length > 0) found.push(name)
        if (found.length > 0 || done.includes(id)) expect(found, id).toEqual(names)
      }
    } finally {
      await now.close()
    }
  }
})

async function run(
  spec: Readonly<Record<string, unknown>>,
  under: readonly string[] = [],
): Promise<{ readonly lines: readonly Line[]; readonly ended: number | null }> {
  const worker = [
    process.execPath,
    fileURLToPath(new URL('../../../../test/support/transaction/worker.mjs', import.meta.url)),
    JSON.stringify(spec),
  ]
  const [program = '', ...args] = [...under, ...worker]
  // Under strace, ignore stderr. A worker prints a stack trace there if an fsync fails during startup.
  const child = spawn(program, args, { stdio: ['ignore', 'pipe', under.length > 0 ? 'ignore' : 'inherit'] })
  const lines: Line[] = []
  const reading = createInterface({ input: child.stdout })
  reading.on('line', (text) => lines.push(JSON.parse(text) as Line))
  const [[ended]] = (await Promise.all([once(child, 'exit'), once(reading, 'close')])) as [[number | null], unknown]
  return { lines, ended }
}
