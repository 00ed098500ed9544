import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { collectEvents, createNotesApp, rowsOf, startForTest, temporaryFolder } from '../../test/support/apps.ts'
import { sqlite } from '../entries/sqlite.ts'
import { accept, command, defineApp, reject } from '../entries/index.ts'

for (const form of ['batch', 'run'] as const) {
  describe(`a command in the ${form === 'batch' ? 'load / decide / save' : 'run'} form`, () => {
    it('writes to all of its databases and returns its result', async () => {
      const n = createNotesApp()
      await startForTest(n.app)
      const first = await n.app.submit(n[form], { key: 'a', value: 2 }, { id: 'one' })
      const second = await n.app.submit(n[form], { key: 'a', value: 3 }, { id: 'two' })
      expect(first).toEqual({ id: 'one', command: `note.${form}`, status: 'committed', position: expect.any(Number), result: { total: 2 } })
      expect(second).toMatchObject({ status: 'committed', result: { total: 5 } })
      expect(n.effects().map(({ id, value }) => [id, value])).toEqual([
        ['one', 2],
        ['two', 3],
      ])
      expect(n.totals()).toEqual({ a: 5 })
    })

    it('stores nothing except its outcome if it is rejected', async () => {
      const n = createNotesApp({ does: ({ value }) => (value < 0 ? 'reject' : 'accept') })
      await startForTest(n.app)
      const rejected = await n.app.submit(n[form], { key: 'a', value: -1 }, { id: 'no' })
      expect(rejected).toEqual({
        id: 'no',
        command: `note.${form}`,
        status: 'rejected',
        position: expect.any(Number),
        code: 'not-wanted',
        detail: 'value -1',
      })
      await n.app.submit(n[form], { key: 'a', value: 4 })
      expect(n.effects().map(({ value }) => value)).toEqual([4])
      expect(n.totals()).toEqual({ a: 4 })
      expect((await n.app.status()).counts).toMatchObject({ outcomes: 2, waiting: 0, dead: 0 })
    })

    it('sees the writes of earlier commands in its batch, and is not affected by rejected commands', async () => {
      const n = createNotesApp({ does: ({ value }) => (value < 0 ? 'reject' : 'accept') })
      await startForTest(n.app)
      const release = await n.hold()
      const batches = collectEvents('headrace:batch')
      const outcomes = [5, -1, 7, -2, 11].map((value) => n.app.submit(n[form], { key: 'a', value }))
      await release()
      expect(
        (await Promise.all(outcomes)).map((outcome) => (outcome.status === 'committed' ? outcome.result.total : outcome.status)),
      ).toEqual([5, 'rejected', 12, 'rejected', 23])
      expect(batches.map(({ commands }) => commands)).toEqual([1, 5])
      expect(n.totals()).toEqual({ a: 23 })
    })
  })
}

describe('a run command', () => {
  it('that writes and then rejects is rolled back, while the rest of its batch commits', async () => {
    const n = createNotesApp({ does: ({ value }) => (value < 0 ? 'write and reject' : 'accept') })
    await startForTest(n.app)
    const release = await n.hold()
    const batches = collectEvents('headrace:batch')
    const outcomes = [1, -5, 2, -6, 3].map((value) => n.app.submit(n.run, { key: `k${value % 2}`, value }))
    await release()
    expect((await Promise.all(outcomes)).map(({ status }) => status)).toEqual([
      'committed',
      'rejected',
      'committed',
      'rejected',
      'committed',
    ])
    expect(batches.map(({ commands }) => commands)).toEqual([1, 5])
    expect(n.effects().map(({ value }) => value)).toEqual([1, 2, 3])
    expect(Object.values(n.totals()).reduce((sum, total) => sum + total, 0)).toBe(6)
  })

  it('that writes and then throws is rolled back, without a retry of its batch', async () => {
    const n = createNotesApp({ retries: 0, does: ({ value }) => (value < 0 ? 'write and throw' : 'accept') })
    await startForTest(n.app)
    const release = await n.hold()
    const batches = collectEvents('headrace:batch')
    const retries = collectEvents('headrace:retry')
    const outcomes = [1, -5, 2].map((value) => n.app.submit(n.run, { key: `k${value}`, value }))
    await release()
    expect(await Promise.all(outcomes)).toMatchObject([
      { status: 'committed' },
      { status: 'failed', code: 'handler-failed' },
      { status: 'committed' },
    ])
    expect(batches.map(({ commands }) => commands)).toEqual([1, 3])
    expect(retries).toEqual([])
    expect(n.effects().map(({ value }) => value)).toEqual([1, 2])
    expect(n.totals()).toEqual({ k1: 1, k2: 2 })
  })

  it('receives its id, tenant, caller, key, position and acceptance time', async () => {
    let got: unknown
    const inspecting = command('thing.look', {
      input: z.object({ at: z.number() }),
      key: ({ at }) => at,
      run: ({ id, tenant, caller, key, position, acceptedAt, input, signal }) => {
        got = { id, tenant, caller, key, position, acceptedAt, input, aborted: signal.aborted }
        return accept()
      },
    })
    const app = await startForTest(defineApp({ name: 'looking', commands: [inspecting], dataDir: temporaryFolder() }))
    const before = Date.now()
    const outcome = await app.submit(inspecting, { at: 7 }, { id: 'look', tenant: 'acme', caller: { name: 'ann' } })
    expect(got).toEqual({
      id: 'look',
      tenant: 'acme',
      caller: { name: 'ann' },
      key: '7',
      position: outcome.position,
      acceptedAt: expect.any(Number),
      input: { at: 7 },
      aborted: false,
    })
    expect((got as { acceptedAt: number }).acceptedAt).toBeGreaterThanOrEqual(before)
  })
})

it('save receives the properties that load has added to a command, together with its result', async () => {
  const saved: unknown[] = []
  const priced = command('priced', {
    input: z.object({}),
    key: () => 'k',
    load: async (batch) => void Object.assign(batch[0] as object, { price: 7, result: 'early' }),
    decide: () => accept('decided'),
    save: async (_state, accepted) => void saved.push(...accepted),
  })
  const app = await startForTest(defineApp({ name: 'priced', commands: [priced], dataDir: temporaryFolder() }))
  await app.submit(priced, {}, { id: 'one' })
  expect(saved).toMatchObject([{ id: 'one', price: 7, result: 'decided' }])
})

describe('commands of both forms', () => {
  it('with the same key in one batch are applied in arrival order, in one commit', async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    const release = await n.hold()
    const batches = collectEvents('headrace:batch')
    const outcomes = Array.from({ length: 12 }, (_, index) =>
      n.app.submit(index % 3 === 0 ? n.run : n.batch, { key: 'a', value: index + 1 }),
    )
    await release()
    const totals = (await Promise.all(outcomes)).map((outcome) => (outcome.status === 'committed' ? outcome.result.total : null))
    expect(totals).toEqual([1, 3, 6, 10, 15, 21, 28, 36, 45, 55, 66, 78])
    expect(batches.map(({ commands }) => commands)).toEqual([1, 12])
    expect(n.effects().map(({ value }) => value)).toEqual([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12])
  })

  it('that use different databases share a batch, each with its own database handles', async () => {
    const left = sqlite('left', { schema: 'create table if not exists t (id text primary key not null)' })
    const right = sqlite('right', { schema: 'create table if not exists t (id text primary key not null)' })
    const input = z.object({ id: z.string() })
    const putLeft = command('put.left', {
      input,
      key: ({ id }) => id,
      databases: { mine: left },
      run: async ({ input, databases }) => accept(await databases.mine.insertMany('t', [input])),
    })
    const putRight = command('put.right', {
      input,
      key: ({ id }) => id,
      databases: { mine: right },
      run: async ({ input, databases }) => accept(await databases.mine.insertMany('t', [input])),
    })
    const dataDir = temporaryFolder()
    const app = await startForTest(defineApp({ name: 'two-sides', commands: [putLeft, putRight], home: left, dataDir }))
    await Promise.all([app.submit(putLeft, { id: 'l' }), app.submit(putRight, { id: 'r' })])
    expect(rowsOf(join(dataDir, 'left.sqlite'), 'select * from t')).toEqual([{ id: 'l' }])
    expect(rowsOf(join(dataDir, 'right.sqlite'), 'select * from t')).toEqual([{ id: 'r' }])
  })
})

describe('an app without databases', () => {
  it('still applies each id only once, and stores the outcomes', async () => {
    let decided = 0
    const count = command('count.up', {
      input: z.object({ by: z.number() }),
      key: () => 'counter',
      load: () => ({ at: 0 }),
      decide: (state, { by }) => {
        decided += 1
        if (by < 0) return reject('too-small')
        state.at += by
        return accept(state.at)
      },
      save: () => undefined,
    })
    const app = await startForTest(defineApp({ name: 'counting', commands: [count], dataDir: temporaryFolder() }))
    expect(await app.submit(count, { by: 2 }, { id: 'a' })).toMatchObject({ status: 'committed', result: 2 })
    expect(await app.submit(count, { by: 2 }, { id: 'a' })).toMatchObject({ status: 'committed', result: 2 })
    expect(await app.submit(count, { by: -2 }, { id: 'b' })).toMatchObject({ status: 'rejected', code: 'too-small' })
    expect(decided).toBe(2)
  })
})
