/**
 * Kills the orchestrator with SIGKILL at every named crash point of a saga, a TCC transaction and a three-phase commit.
 * Then also kills the orchestrator that takes over.
 *
 * A separate process then checks that each run took effect in all services or in none, that every call is in the
 * journal, and that steps were undone in reverse order.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { DatabaseSync } from 'node:sqlite'
import { afterAll, describe, expect, test } from 'vitest'
import { sqliteSagaLog } from '../../../entries/sqlite.ts'
import { type SagaCrashPointName, sagaCrashPointNames } from '../../../std/crash-point.ts'
import { createRandom } from '../../../std/random.ts'
import { testSeed as seed } from '../../../../test/support/random-seed.ts'

interface WorkerOutput {
  readonly started: string[]
  readonly ended: string[]
  readonly killed: boolean
}

interface Called {
  readonly run: string
  readonly branch: string
  readonly operation: string
  readonly attempt: number
}

const branches = { 'saga': ['a', 'b', 'c', 'd'], 'tcc': ['a', 'b'], 'three-phase': ['a', 'b'] } as const
type Kind = keyof typeof branches
/** Each test starts dozens of processes in sequence, which is slow on a busy machine. */
const timeout = 900_000

const folder = mkdtempSync(join(tmpdir(), 'headrace-test-saga-crash-'))
afterAll(() => rmSync(folder, { recursive: true, force: true }))

/**
 * Returns the crash points at which to kill the orchestrator. A saga is killed at the first and at the third visit of each
 * point. TCC and three-phase commit run the same code, so they get one visit per point.
 */
function killsOf(kind: Kind) {
  const at = (visitOf: (index: number) => number) => sagaCrashPointNames.map((point, index) => ({ index, point, visit: visitOf(index) }))
  const [first, third, alternating] = [at(() => 1), at(() => 3), at((index) => (index % 2 === 0 ? 1 : 3))]
  return kind === 'saga' ? [...first, ...third] : alternating
}

describe('an orchestrator that is killed', { timeout }, () => {
  const visited = new Set<SagaCrashPointName>()

  for (const kind of Object.keys(branches) as Kind[]) {
    test(`lets a successor finish each ${kind} atomically, at every crash point, even if the successor is killed too`, async () => {
      const place = { file: join(folder, `${kind}.sqlite`), world: join(folder, `${kind}-world.sqlite`) }
      for (const { index, point, visit } of killsOf(kind)) {
        const where = `${point}:${visit}`
        const ids = ['good', 'bad'].map((each) => `${each}-${index}-${visit}`)
        const work = await run({ ...place, mode: 'work', kind, ids, node: 'n1' }, where)
        if (work.killed) visited.add(point)
        // The worker may survive only if it was to be killed at its third visit. Its two runs reach some crash points fewer than
        // three times.
        else expect(visit, `${where} was not visited`).toBe(3)
        if (visit === 3) await run({ ...place, mode: 'end', node: 'n1' }, `${sagaCrashPointNames[(index % 6) + 2] as string}:1`)
        await run({ ...place, mode: 'end', node: 'n1' })
        await check(kind, place, work, where)
      }
    })
  }

  test('reaches every crash point', () => {
    expect([...visited].sort()).toEqual([...sagaCrashPointNames].sort())
  })

  test('at a random moment has its runs finished by another orchestrator that runs concurrently', async () => {
    const random = createRandom(seed)
    const place = { file: join(folder, 'two.sqlite'), world: join(folder, 'two-world.sqlite') }
    for (let round = 0; round < 4; round += 1) {
      const context = `HEADRACE_SEED=${seed}, round ${round}`
      const ids = Array.from({ length: 12 }, (_, number) => `${number % 3 === 0 ? 'bad' : 'good'}-${round}-${number}`)
      const killed = run({ ...place, mode: 'work', kind: 'saga', ids: ids.slice(0, 6) }, undefined, random.between(150, 500))
      const other = run({ ...place, mode: 'work', kind: 'saga', ids: ids.slice(6) })
      const [first, second] = await Promise.all([killed, other])
      await run({ ...place, mode: 'end' })
      expect(second.ended, context).toEqual(ids.slice(6))
      await check(
        'saga',
        place,
        { started: [...first.started, ...second.started], ended: [...first.ended, ...second.ended], killed: true },
        context,
      )
    }
  })
})

async function check(
  kind: Kind,
  place: { readonly file: string; readonly world: string },
  { started, ended }: WorkerOutput,
  where: string,
): Promise<void> {
  const log = sqliteSagaLog({ file: place.file })
  const world = new DatabaseSync(place.world, { readOnly: true })
  try {
    expect(await log.list({ status: 'running', limit: 10 }), `${where}: left over`).toEqual([])
    expect(await log.list({ status: 'parked', limit: 10 }), `${where}: parked`).toEqual([])
    const storedRuns = await log.list({ limit: 1_000 })
    // Every run whose start was acknowledged must be in the log.
    for (const id of started)
      expect(
        storedRuns.map((run) => run.id),
        `${where}: ${id} was lost`,
      ).toContain(id)
    for (const { id, status } of storedRuns) {
      if (ended.includes(id) || started.includes(id)) expect(status, `${where}: ${id}`).toBe(id.includes('bad') ? 'undone' : 'completed')
      const held = world.prepare('select branch from held where run = ? order by branch').all(id) as { branch: string }[]
      expect(
        held.map(({ branch }) => branch),
        `${where}: ${id} is ${status}`,
      ).toEqual(status === 'completed' ? branches[kind] : [])
      const called = world
        .prepare('select run, branch, operation, attempt from called where run = ? order by n')
        .all(id) as unknown as Called[]
      const journal = (await log.records(id)).map((text) => JSON.parse(text) as { kind: string } & Called)
      const written = new Set(
        journal.filter((each) => each.kind === 'call').map((each) => `${each.branch} ${each.operation} ${each.attempt}`),
      )
      for (const each of called) expect(written, `${where}: ${id}`).toContain(`${each.branch} ${each.operation} ${each.attempt}`)
      if (kind === 'saga' && status === 'undone') expect(orderOf(called), `${where}: ${id}`).toBe(true)
    }
  } finally {
    world.close()
    await log.close()
  }
}

/** Returns true if the steps were undone in reverse order: each undo call came after the undo calls of all later stages. */
function orderOf(called: readonly Called[]): boolean {
  const stage: Readonly<Record<string, number>> = { a: 0, b: 1, c: 1, d: 2 }
  const undone = called.filter(({ operation }) => operation === 'undo').map(({ branch }) => stage[branch] ?? 0)
  return undone.every((each, index) => index === 0 || each <= (undone[index - 1] as number))
}

async function run(spec: Readonly<Record<string, unknown>>, crashAt?: string, killAfterMs?: number): Promise<WorkerOutput> {
  const child = spawn(
    process.execPath,
    [fileURLToPath(new URL('../../../../test/support/transaction/saga/worker.mjs', import.meta.url)), JSON.stringify(spec)],
    {
      stdio: ['ignore', 'pipe', 'inherit'],
      env: { ...process.env, ...(crashAt === undefined ? {} : { HEADRACE_CRASH_POINT: crashAt }) },
    },
  )
  const timer = killAfterMs === undefined ? undefined : setTimeout(() => child.kill('SIGKILL'), killAfterMs)
  const started: string[] = []
  const ended: string[] = []
  const lines = createInterface({ input: child.stdout })
  lines.on('line', (text) => {
    const line = JSON.parse(text) as { readonly started?: string; readonly ended?: string }
    if (line.started !== undefined) started.push(line.started)
    if (line.ended !== undefined) ended.push(line.ended)
  })
  const [[code, signal]] = (await Promise.all([once(child, 'exit'), once(lines, 'close')])) as [[number | null, string | null], unknown]
  clearTimeout(timer)
  if (signal === null && code !== 0) throw new Error(`the ${String(spec['mode'])} process ended with code ${code}`)
  return { started, ended, killed: signal === 'SIGKILL' }
}
