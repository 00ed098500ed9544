/**
 * The conformance tests that every saga log must pass (see transaction/orchestrator/log-contract.ts). An engine's test
 * file supplies a function that opens another client of the same log, as another process would:
 *
 *   sagaLogConformance({ describe, it }, 'sqlite', { open: async () => sqliteSagaLog({ file }) })
 *
 * Every test uses unique ids, names and owners, so all tests can share one log.
 */
import assert from 'node:assert/strict'
import type { NewRun, SagaLog, StoredRun } from '../../../src/components/transaction/orchestrator/log-contract.ts'
import { createRandom } from '../../../src/std/random.ts'
import { codeOf } from '../assertions.ts'
import { testSeed as seed } from '../random-seed.ts'

export interface SagaLogHarness {
  /** Opens another client of the same saga log. The test suite closes the client. */
  open(): Promise<SagaLog>
}

export interface SagaLogRunner {
  describe(name: string, define: () => void): void
  it(name: string, run: () => Promise<void>): void
}

const writers = 4
const writesEach = 25
const uniqueSuffix = `${process.pid.toString(36)}${Date.now().toString(36)}`
let nameCount = 0
const uniqueId = (what: string): string => `${what}-${uniqueSuffix}-${nameCount++}`

export function sagaLogConformance({ describe, it }: SagaLogRunner, engine: string, harness: SagaLogHarness): void {
  const testCase = (name: string, test: (open: () => Promise<SagaLog>) => Promise<void>): void =>
    it(name, async () => {
      const opened: SagaLog[] = []
      try {
        await test(async () => {
          const log = await harness.open()
          opened.push(log)
          return log
        })
      } finally {
        await Promise.all(opened.map((log) => log.close()))
      }
    })

  describe(`the saga log ${engine}`, () => {
    testCase('stores a new run, and returns the stored run unchanged if its id is started again', async (open) => {
      const [one, other] = [await open(), await open()]
      const run = newRun({ input: '{"text":"ä 𝄞 \\u0000"}' })
      const started = await one.start(run)
      assert.equal(started.created, true)
      const again = await other.start({ ...run, input: '"another"', owner: 'somebody' })
      assert.equal(again.created, false)
      for (const { run: stored } of [started, again]) {
        assert.deepEqual(withoutTimestamps(stored), { ...run, status: 'running', epoch: 1, records: 0, error: null })
      }
      assert.deepEqual((await other.read([run.id, uniqueId('nobody')])).map(withoutTimestamps), [withoutTimestamps(started.run)])
      assert.deepEqual(await other.records(run.id), [])
      assert.equal((await one.start(newRun({ owner: '' }))).run.epoch, 0)
    })

    testCase('creates only one run if many clients start the same id concurrently', async (open) => {
      const logs = await Promise.all(Array.from({ length: writers }, open))
      const run = newRun()
      const starts = await Promise.all(logs.flatMap((log) => [log.start(run), log.start(run)]))
      assert.equal(starts.filter(({ created }) => created).length, 1)
    })

    testCase('stores appended records completely and in order, together with the final status of the run', async (open) => {
      const [one, other] = [await open(), await open()]
      const run = newRun()
      await one.start(run)
      await one.append({ id: run.id, epoch: 1, after: 0, records: ['"a"', '"ä𝄞"'] })
      await one.append({ id: run.id, epoch: 1, after: 2, records: [] })
      await one.append({ id: run.id, epoch: 1, after: 2, records: ['"c"'], end: { status: 'undone', error: '{"code":"x"}' } })
      assert.deepEqual(await other.records(run.id), ['"a"', '"ä𝄞"', '"c"'])
      const [stored] = await other.read([run.id])
      assert.deepEqual(withoutTimestamps(stored as StoredRun), {
        ...run,
        owner: '',
        status: 'undone',
        epoch: 1,
        records: 3,
        error: '{"code":"x"}',
      })
    })

    testCase('refuses an append with the wrong epoch or record count, or after the run has ended, and stores none of it', async (open) => {
      const [one, other] = [await open(), await open()]
      const run = newRun()
      await one.start(run)
      const write = { id: run.id, epoch: 1, after: 0, records: ['"a"'] }
      assert.equal(await codeOf(one.append({ ...write, epoch: 2 })), 'saga-taken')
      assert.equal(await codeOf(one.append({ ...write, after: 1 })), 'saga-taken')
      const owner = uniqueId('other')
      const [claimed] = await other.claim({ owner, from: [run.owner], names: [run.name], limit: 5 })
      assert.equal(claimed?.epoch, 2)
      assert.equal(claimed?.owner, owner)
      assert.equal(await codeOf(one.append(write)), 'saga-taken')
      assert.deepEqual(await one.records(run.id), [])
      await other.append({ ...write, epoch: 2, end: { status: 'completed', error: null } })
      assert.equal(await codeOf(other.append({ ...write, epoch: 2, after: 1 })), 'saga-taken')
      assert.equal(await codeOf(other.append({ ...write, id: uniqueId('nobody') })), 'saga-taken')
      assert.deepEqual(await one.records(run.id), ['"a"'])
    })

    testCase('assigns each run to only one of the clients that claim it, and only if the run matches the claim', async (open) => {
      const logs = await Promise.all(Array.from({ length: writers }, open))
      const [first] = logs as [SagaLog]
      const name = newName()
      const runs = await Promise.all(Array.from({ length: 20 }, () => first.start(newRun({ name, owner: '' }))))
      await first.start(newRun({ owner: '' }))
      await first.start(newRun({ name, owner: uniqueId('else') }))
      const won = await Promise.all(logs.map(async (log) => claimAll(log, name)))
      const ids = won.flat().map(({ id }) => id)
      assert.deepEqual([...ids].sort(), runs.map(({ run }) => run.id).sort())
      assert.ok(won.flat().every(({ epoch }) => epoch === 1))
      const [claimedRun] = won.find((each) => each.length > 0) as StoredRun[]
      const owner = (claimedRun as StoredRun).owner
      const except = ids.filter((id) => id !== claimedRun?.id)
      const again = await first.claim({ owner, from: [owner], names: [name], limit: 50, except })
      assert.deepEqual(
        again.map(({ id, epoch }) => [id, epoch]),
        [[claimedRun?.id, 2]],
      )
    })

    testCase('never accepts two concurrent appends at the same record count', async (open) => {
      const logs = await Promise.all(Array.from({ length: writers }, open))
      const run = newRun()
      await (logs[0] as SagaLog).start(run)
      const done: string[] = []
      await Promise.all(
        logs.map(async (log, index) => {
          for (let number = 0; number < writesEach; number += 1) {
            const [stored] = await log.read([run.id])
            const body = JSON.stringify(`${index}.${number}`)
            const code = await codeOf(log.append({ id: run.id, epoch: 1, after: stored?.records ?? 0, records: [body] }))
            if (code === 'nothing') done.push(body)
            else assert.equal(code, 'saga-taken')
          }
        }),
      )
      const records = await (logs[0] as SagaLog).records(run.id)
      assert.deepEqual([...records].sort(), [...done].sort())
      assert.equal((await (logs[0] as SagaLog).read([run.id]))[0]?.records, records.length)
    })

    testCase('accepts or refuses each of many concurrent appends independently', async (open) => {
      const log = await open()
      const runs = Array.from({ length: 40 }, () => newRun())
      await Promise.all(runs.map((run) => log.start(run)))
      const codes = await Promise.all(
        runs.map((run, index) => codeOf(log.append({ id: run.id, epoch: index % 3 === 0 ? 9 : 1, after: 0, records: ['1', '2'] }))),
      )
      for (const [index, run] of runs.entries()) {
        assert.equal(codes[index], index % 3 === 0 ? 'saga-taken' : 'nothing')
        assert.deepEqual(await log.records(run.id), index % 3 === 0 ? [] : ['1', '2'])
      }
    })

    testCase('redrives only a parked run, which gets a higher epoch and no owner', async (open) => {
      const [one, other] = [await open(), await open()]
      const run = newRun()
      await one.start(run)
      assert.equal(await other.redrive(run.id, '"again"'), false)
      await one.append({ id: run.id, epoch: 1, after: 0, records: ['"a"'], end: { status: 'parked', error: '{}' } })
      assert.equal((await Promise.all([other.redrive(run.id, '"again"'), one.redrive(run.id, '"again"')])).filter(Boolean).length, 1)
      const [stored] = await one.read([run.id])
      assert.deepEqual(withoutTimestamps(stored as StoredRun), { ...run, owner: '', status: 'running', epoch: 2, records: 2, error: null })
      assert.deepEqual(await one.records(run.id), ['"a"', '"again"'])
      assert.equal(await other.redrive(uniqueId('nobody'), '1'), false)
    })

    testCase('lists runs by status and name, page by page', async (open) => {
      const log = await open()
      const name = newName()
      const runs = await Promise.all(Array.from({ length: 7 }, () => log.start(newRun({ name })).then(({ run }) => run)))
      const parked = runs.slice(0, 5).map(({ id }) => id)
      for (const id of parked) await log.append({ id, epoch: 1, after: 0, records: [], end: { status: 'parked', error: null } })
      const found: string[] = []
      for (;;) {
        const page = await log.list({
          status: 'parked',
          names: [name],
          limit: 2,
          ...(found.length === 0 ? {} : { after: found.at(-1) as string }),
        })
        found.push(...page.map(({ id }) => id))
        if (page.length < 2) break
      }
      assert.deepEqual(found, [...parked].sort())
      assert.equal((await log.list({ names: [name], limit: 100 })).length, 7)
    })

    testCase('counts running and parked runs by name, and reports the start time of the oldest run', async (open) => {
      const [one, other] = [await open(), await open()]
      const [name, unusedName] = [newName(), newName()]
      const runs: StoredRun[] = []
      for (let number = 0; number < 5; number += 1) runs.push((await one.start(newRun({ name }))).run)
      await one.start(newRun())
      const ends = ['parked', 'completed', 'undone'] as const
      for (const [index, status] of ends.entries())
        await one.append({ id: (runs[index] as StoredRun).id, epoch: 1, after: 0, records: [], end: { status, error: null } })
      const counted = await other.census([name, unusedName])
      assert.deepEqual(counted.map((each) => `${each.name} ${each.status} ${each.count}`).sort(), [`${name} parked 1`, `${name} running 2`])
      const stored = await other.read(runs.map(({ id }) => id))
      for (const { status, oldestStartedAt } of counted)
        assert.equal(oldestStartedAt, Math.min(...stored.filter((run) => run.status === status).map(({ startedAt }) => startedAt)))
      const all = await other.census()
      assert.equal(all.find((each) => each.name === name && each.status === 'running')?.count, 2)
      assert.ok(all.some((each) => each.name !== name))
    })

    testCase('counts the heartbeats of each owner, and also lists owners that never sent a heartbeat', async (open) => {
      const [one, other] = [await open(), await open()]
      const [a, silent] = [uniqueId('a'), uniqueId('silent')]
      await one.start(newRun({ owner: silent }))
      const heartbeatCount = async (log: SagaLog, owner: string, of: string): Promise<number | undefined> =>
        (await log.beat(owner)).find((each) => each.owner === of)?.beats
      assert.equal(await heartbeatCount(one, a, a), 1)
      assert.equal(await heartbeatCount(other, a, a), 2)
      assert.equal(await heartbeatCount(other, a, silent), 0)
      await one.leave(a)
      const b = uniqueId('b')
      assert.equal(await heartbeatCount(one, b, a), undefined)
      await one.leave(b)
    })

    testCase('releases the runs of an owner that leaves', async (open) => {
      const [one, other] = [await open(), await open()]
      const run = newRun()
      await one.start(run)
      await other.leave(run.owner)
      assert.deepEqual(
        (await one.read([run.id])).map(({ owner, epoch }) => [owner, epoch]),
        [['', 1]],
      )
      // The process that was executing the run may still write until another process claims the run, because the epoch has not changed.
      await one.append({ id: run.id, epoch: 1, after: 0, records: ['1'] })
      const [claimed] = await other.claim({ owner: uniqueId('b'), from: [''], names: [run.name], limit: 1 })
      assert.equal(claimed?.epoch, 2)
    })

    testCase('prunes only the runs that finished before the given time, together with their records', async (open) => {
      const log = await open()
      const ends = ['completed', 'undone', 'parked', null] as const
      const runs = await Promise.all(ends.map(() => log.start(newRun()).then(({ run }) => run)))
      for (const [index, status] of ends.entries()) {
        const { id } = runs[index] as StoredRun
        await log.append({ id, epoch: 1, after: 0, records: ['1'], ...(status === null ? {} : { end: { status, error: null } }) })
      }
      await log.prune(1_000, 10)
      const ids = runs.map(({ id }) => id)
      assert.equal((await log.read(ids)).length, 4)
      while ((await log.prune(Date.now() + 1_000, 1)) > 0);
      assert.deepEqual((await log.read(ids)).map(({ id }) => id).sort(), ids.slice(2).sort())
      assert.deepEqual(await log.records(ids[0] as string), [])
      assert.deepEqual(await log.records(ids[2] as string), ['1'])
    })

    testCase('prunes only the runs with the given names', async (open) => {
      const log = await open()
      const [other, own] = [newRun(), newRun()]
      for (const run of [other, own]) {
        await log.start(run)
        await log.append({ id: run.id, epoch: 1, after: 0, records: [], end: { status: 'completed', error: null } })
      }
      assert.equal(await log.prune(Date.now() + 1_000, 1, []), 0)
      assert.equal(await log.prune(Date.now() + 1_000, 1, [newName(), own.name]), 1)
      assert.deepEqual(
        (await log.read([other.id, own.id])).map(({ id }) => id),
        [other.id],
      )
    })

    testCase('does not prune a new run that reuses the id of an old run, even if several clients prune concurrently', async (open) => {
      const [log, ...pruners] = await Promise.all([open(), open(), open(), open()])
      const ids = Array.from({ length: 20 }, () => uniqueId('again'))
      for (let round = 0; round < 10; round += 1) {
        let waiting = ids.length
        const prune = async (pruner: SagaLog): Promise<void> => {
          while (waiting > 0) await pruner.prune(Date.now() + 1_000, 50)
        }
        const restart = async (id: string): Promise<void> => {
          while (!(await log.start(newRun({ id }))).created);
          waiting -= 1
        }
        await Promise.all([...ids.map(restart), ...pruners.map(prune)])
        assert.equal((await log.read(ids)).length, ids.length)
        await Promise.all(
          ids.map((id) => log.append({ id, epoch: 1, after: 0, records: ['1'], end: { status: 'completed', error: null } })),
        )
      }
    })

    testCase('returns the same results as an in-memory model for random calls from many clients', async (open) => {
      const random = createRandom(seed)
      const logs = await Promise.all(Array.from({ length: 3 }, open))
      const name = newName()
      const model = new Map<string, { epoch: number; records: string[]; owner: string; status: string }>()
      const ids = Array.from({ length: 4 }, () => uniqueId('m'))
      const owners = ['', uniqueId('x'), uniqueId('y')]
      for (let step = 0; step < 120; step += 1) {
        const log = random.pick(logs)
        const id = random.pick(ids)
        const known = model.get(id)
        const what = random.int(5)
        const context = `seed ${seed}, step ${step}`
        if (what === 0) {
          const owner = random.pick(owners)
          const { created } = await log.start(newRun({ id, name, owner }))
          assert.equal(created, known === undefined, context)
          if (created) model.set(id, { epoch: owner === '' ? 0 : 1, records: [], owner, status: 'running' })
        } else if (what === 1) {
          const [from, owner] = [random.pick(owners), random.pick(owners.slice(1))]
          const claimed = await log.claim({ owner, from: [from], names: [name], limit: 10 })
          const wanted = [...model].filter(([, run]) => run.owner === from && run.status === 'running')
          assert.deepEqual(claimed.map((run) => run.id).sort(), wanted.map(([each]) => each).sort(), context)
          for (const [, run] of wanted) Object.assign(run, { owner, epoch: run.epoch + 1 })
        } else if (what === 2) {
          const redriven = await log.redrive(id, '"r"')
          assert.equal(redriven, known?.status === 'parked', context)
          if (redriven && known !== undefined) {
            known.records.push('"r"')
            Object.assign(known, { status: 'running', owner: '', epoch: known.epoch + 1 })
          }
        } else {
          const epoch = (known?.epoch ?? 1) - random.int(2)
          const after = (known?.records.length ?? 0) - (random.chance(0.2) ? 1 : 0)
          const end = random.chance(0.3) ? { status: 'parked' as const, error: null } : undefined
          const records = Array.from({ length: random.int(3) }, (_, index) => `"${step}.${index}"`)
          const code = await codeOf(log.append({ id, epoch, after, records, ...(end === undefined ? {} : { end }) }))
          const shouldSucceed = known !== undefined && known.status === 'running' && known.epoch === epoch && known.records.length === after
          assert.equal(code, shouldSucceed ? 'nothing' : 'saga-taken', context)
          if (shouldSucceed) {
            known.records.push(...records)
            if (end !== undefined) Object.assign(known, { status: 'parked', owner: '' })
          }
        }
        const now = model.get(id)
        if (now !== undefined) assert.deepEqual(await random.pick(logs).records(id), now.records, context)
      }
      for (const owner of owners.slice(1)) await (logs[0] as SagaLog).leave(owner)
    })
  })
}

async function claimAll(log: SagaLog, name: string): Promise<StoredRun[]> {
  const owner = uniqueId('claimer')
  const claimed: StoredRun[] = []
  // A claim can return nothing because it lost a race with another client. Retry, as the orchestrator would at its next poll.
  for (let empty = 0; empty < 3;) {
    const runs = await log.claim({ owner, from: [''], names: [name], limit: 3 })
    claimed.push(...runs)
    empty = runs.length === 0 ? empty + 1 : 0
  }
  return claimed
}

function newName(): string {
  nameCount += 1
  return `saga/n${uniqueSuffix}x${nameCount}`
}

function newRun(overrides: Partial<NewRun> = {}): NewRun {
  return { id: uniqueId('run'), name: newName(), gid: 'test_1', input: '{"a":1}', owner: uniqueId('owner'), ...overrides }
}

function withoutTimestamps({ startedAt, changedAt, ...run }: StoredRun): Omit<StoredRun, 'startedAt' | 'changedAt'> {
  assert.ok(startedAt > 1_600_000_000_000 && changedAt >= startedAt)
  return run
}
