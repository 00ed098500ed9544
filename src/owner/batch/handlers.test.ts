import { describe, expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { codeOf, collectEvents, nextEvent, rowsOf, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { refusingAddress } from '../../../test/support/refusing-address.ts'
import { useSteppedClock } from '../../../test/support/stepped-clock.ts'
import type { Database } from '../../databases/contract.ts'
import { redisLocks } from '../../entries/redis.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { type AnyCommand, accept, type App, type AppOptions, command, defineApp, HeadraceError, reject } from '../../entries/index.ts'
import { createLocks } from '../../components/lock/index.ts'

const fast = { retryBaseMs: 1, retryMaxMs: 1 }
const input = z.object({ n: z.number() })
const key = ({ n }: { readonly n: number }): number => n

function store() {
  return sqlite('store', { schema: 'create table if not exists t (n integer primary key)' })
}

async function appOf(commands: readonly AnyCommand[], options: AppOptions = {}): Promise<App> {
  return startForTest(defineApp({ name: 'handlers', commands, dataDir: temporaryFolder(), ...fast, ...options }))
}

const stored = (app: App): number[] =>
  rowsOf<{ n: number }>(`${app.definition.options.dataDir}/store.sqlite`, 'select n from t order by n').map(({ n }) => n)

describe('a handler that never settles', () => {
  it('times out in run(), and the other commands of its batch commit', async () => {
    const good = store()
    const databases = { store: good }
    let aborted = false
    const hang = command('hang.run', {
      input,
      key,
      databases,
      retries: 0,
      timeoutMs: 30,
      run: async ({ input, databases, signal }) => {
        await databases.store.insertMany('t', [input])
        if (input.n === 2) {
          signal.addEventListener('abort', () => {
            aborted = true
          })
          await new Promise(() => undefined)
        }
        return accept()
      },
    })
    const app = await appOf([hang])
    const outcomes = await Promise.all([1, 2, 3].map((n) => app.submit(hang, { n })))
    expect(outcomes).toMatchObject([{ status: 'committed' }, { status: 'failed', code: 'handler-timeout' }, { status: 'committed' }])
    expect(aborted).toBe(true)
    expect(stored(app)).toEqual([1, 3])
  })

  it('is retried as configured, lets other commands run between attempts, and ends with a failed outcome', async () => {
    useSteppedClock(10)
    let attempts = 0
    const hang = command('hang.again', {
      input,
      key,
      databases: { store: store() },
      retries: 3,
      timeoutMs: 50,
      run: async ({ input, databases }) => {
        if (input.n === 2) await new Promise(() => (attempts += 1))
        await databases.store.insertMany('t', [input])
        return accept()
      },
    })
    const app = await appOf([hang], { retryBaseMs: 500, retryMaxMs: 500 })
    const failed = nextEvent('headrace:retry')
    const hung = app.submit(hang, { n: 2 })
    await failed
    expect(await app.submit(hang, { n: 1 })).toMatchObject({ status: 'committed' })
    expect(attempts).toBeLessThan(4)
    expect(await hung).toMatchObject({ status: 'failed', code: 'handler-timeout' })
    expect(attempts).toBe(4)
  })

  for (const stage of ['load', 'save'] as const) {
    it(`times out in ${stage}(), and the other commands commit`, async () => {
      const databases = { store: store() }
      const handlers = {
        load: async (batch: readonly { readonly input: { readonly n: number } }[]) => {
          if (stage === 'load' && batch.some(({ input }) => input.n === 2)) await new Promise(() => undefined)
          return null
        },
        decide: () => accept(),
        save: async (_state: null, accepted: readonly { readonly input: { readonly n: number } }[], db: { readonly store: Database }) => {
          await db.store.insertMany(
            't',
            accepted.map(({ input }) => input),
          )
          if (stage === 'save' && accepted.some(({ input }) => input.n === 2)) await new Promise(() => undefined)
        },
      }
      const hang = command('hang.batch', { input, key, databases, retries: 0, timeoutMs: 20, ...handlers })
      const app = await appOf([hang])
      const outcomes = await Promise.all([1, 2, 3, 4].map((n) => app.submit(hang, { n })))
      expect(outcomes).toMatchObject([
        { status: 'committed' },
        { status: 'failed', code: 'handler-timeout' },
        { status: 'committed' },
        { status: 'committed' },
      ])
      expect(stored(app)).toEqual([1, 3, 4])
    })
  }

  it('also times out if it returns a thenable that is not a promise', async () => {
    // biome-ignore lint/suspicious/noThenProperty: query builders are such things
    const thenable = { then: () => undefined } as unknown as Promise<never>
    const hang = command('hang.thenable', { input, key, retries: 0, timeoutMs: 20, run: () => thenable })
    const app = await appOf([hang])
    expect(await app.submit(hang, { n: 1 })).toMatchObject({ status: 'failed', code: 'handler-timeout' })
  })

  it('times out in an asynchronous schema, and does not block later commands', async () => {
    let stuck = true
    const slow = command('hang.schema', {
      input: input.refine(async () => (stuck ? new Promise<boolean>(() => undefined) : true)),
      key,
      retries: 0,
      timeoutMs: 20,
      run: () => accept(),
    })
    const app = await appOf([slow])
    expect(await codeOf(app.submit(slow, { n: 1 }))).toBe('handler-timeout')
    stuck = false
    expect(await app.submit(slow, { n: 1 })).toMatchObject({ status: 'committed' })
  })
})

describe('a handler that uses its database handle after it has ended', () => {
  it('gets transaction-closed, and its late write has no effect', async () => {
    const databases = { store: store() }
    let late: Database | undefined
    const keep = command('handle.keep', {
      input,
      key,
      databases,
      run: async ({ databases }) => {
        late = databases.store
        return accept()
      },
    })
    const app = await appOf([keep])
    await app.submit(keep, { n: 1 })
    expect(await codeOf((late as Database).insertMany('t', [{ n: 99 }]))).toBe('transaction-closed')
    expect(await codeOf((late as Database).sql`select 1`)).toBe('transaction-closed')
    expect(stored(app)).toEqual([])
  })

  it('by a timeout gets transaction-closed, and none of its writes remain', async () => {
    const databases = { store: store() }
    let lateCode: Promise<string> | undefined
    const slow = command('handle.slow', {
      input,
      key,
      databases,
      retries: 0,
      timeoutMs: 20,
      run: async ({ databases, signal }) => {
        await databases.store.insertMany('t', [{ n: 1 }])
        await new Promise((resolve) => signal.addEventListener('abort', resolve))
        // The batch is being rolled back at this point. Wait until the rollback has finished.
        lateCode = new Promise(setImmediate).then(() => codeOf(databases.store.insertMany('t', [{ n: 2 }])))
        return accept()
      },
    })
    const app = await appOf([slow])
    expect(await app.submit(slow, { n: 1 })).toMatchObject({ status: 'failed', code: 'handler-timeout' })
    expect(await lateCode).toBe('transaction-closed')
    expect(stored(app)).toEqual([])
  })

  it.each(['failed', 'rejected'])('as %s in one of two concurrent functions commits no write of the other function', async (status) => {
    const both = command('handle.both', {
      input,
      key,
      databases: { store: store() },
      retries: 0,
      run: async ({ input, databases: { store } }) => {
        const check = async (): Promise<void> => {
          if (input.n === 2) throw new Error('no')
        }
        const write = async (): Promise<void> => {
          for (let reads = 0; reads < 10; reads++) await store.sql`select 1`
          await store.insertMany('t', [input])
        }
        try {
          await Promise.all([check(), write()])
        } catch (error) {
          if (status === 'rejected') return reject('no')
          throw error
        }
        return accept()
      },
    })
    const app = await appOf([both])
    const outcomes = await Promise.all([1, 2, 3].map((n) => app.submit(both, { n })))
    expect(outcomes).toMatchObject([{ status: 'committed' }, { status }, { status: 'committed' }])
    expect(stored(app)).toEqual([1, 3])
  })

  it('with an early rejection can still read without an error', async () => {
    let reading: Promise<string> | undefined
    const early = command('handle.early', {
      input,
      key,
      databases: { store: store() },
      run: async ({ databases: { store } }) => {
        const read = async (): Promise<string> => {
          await store.selectIn('t', 'n', [1])
          for (let reads = 0; reads < 2; reads++) await store.sql` SELECT 1`
          return 'read'
        }
        reading = read().catch(() => 'refused')
        return reject('no')
      },
    })
    const app = await appOf([early])
    expect(await app.submit(early, { n: 1 })).toMatchObject({ status: 'rejected' })
    expect(await reading).toBe('read')
  })

  it('or that does not await a failing statement cannot commit its other writes', async () => {
    const databases = { store: store() }
    const careless = command('handle.careless', {
      input,
      key,
      databases,
      retries: 0,
      run: async ({ input, databases }) => {
        await databases.store.insertMany('t', [input])
        void databases.store.insertMany('no_such_table', [input])
        return accept()
      },
    })
    const app = await appOf([careless])
    expect(await app.submit(careless, { n: 1 })).toMatchObject({ status: 'failed', code: 'sql-failed' })
    expect(stored(app)).toEqual([])
  })
})

describe('a decide() that', () => {
  const batchOf = (name: string, decide: (state: { left: number; log: number[] }, input: { readonly n: number }) => never) =>
    command(name, {
      input,
      key: () => 'k',
      databases: { store: store() },
      retries: 0,
      load: () => ({ left: 3, log: [] as number[] }),
      decide,
      save: async (_state, accepted, db) =>
        void (await db.store.insertMany(
          't',
          accepted.map(({ input }) => input),
        )),
    })

  it('returns a promise fails its command, and a later rejection of that promise does no harm', async () => {
    const later = batchOf('decide.later', (async () => {
      throw new Error('too late')
    }) as never)
    const app = await appOf([later])
    expect(await app.submit(later, { n: 1 })).toMatchObject({ status: 'failed', code: 'decide-invalid' })
    expect(await app.deadLetters.list()).toMatchObject([{ message: expect.stringContaining('a promise') }])
    expect(stored(app)).toEqual([])
  })

  it.each([
    ['nothing', undefined],
    ['null', null],
    ['true', true],
    ['a bare result', { orderId: 1 }],
    ['a rejection without a code', { accepted: false, code: '' }],
    ['a bigint', 5n],
  ])('returns %s fails its command permanently', async (_what, result) => {
    let attempts = 0
    const odd = batchOf('decide.odd', (() => {
      attempts += 1
      return result
    }) as never)
    const app = await appOf([odd])
    expect(await app.submit(odd, { n: 1 })).toMatchObject({ status: 'failed', code: 'decide-invalid' })
    expect(attempts).toBe(1)
  })

  it('returns a circular object fails its command permanently', async () => {
    const ring: Record<string, unknown> = {}
    ring['ring'] = ring
    const odd = batchOf('decide.ring', (() => ring) as never)
    const app = await appOf([odd])
    expect(await app.submit(odd, { n: 1 })).toMatchObject({ status: 'failed', code: 'decide-invalid' })
  })

  it('changes the state and then rejects fails its command, and the change affects no other command', async () => {
    const impure = batchOf('decide.impure', ((state: { left: number; log: number[] }, { n }: { readonly n: number }) => {
      if (n === 13) state.left -= 2
      if (state.left < 1 || n === 13) return reject('sold-out')
      state.left -= 1
      return accept(state.left)
    }) as never)
    const app = await appOf([impure])
    const outcomes = await Promise.all([1, 13, 2, 3, 4].map((n) => app.submit(impure, { n })))
    expect(outcomes).toMatchObject([
      { status: 'committed', result: 2 },
      { status: 'failed', code: 'decide-impure' },
      { status: 'committed', result: 1 },
      { status: 'committed', result: 0 },
      { status: 'rejected', code: 'sold-out' },
    ])
    expect(stored(app)).toEqual([1, 2, 3])
  })
})

describe('a result that', () => {
  it.each([
    ['contains a bigint', { n: 1n }],
    [
      'contains itself',
      (() => {
        const ring: Record<string, unknown> = {}
        ring['ring'] = ring
        return ring
      })(),
    ],
    [
      'throws during serialization',
      {
        toJSON: () => {
          throw new Error('no')
        },
      },
    ],
    ['is larger than resultBytesMax', 'x'.repeat(200)],
    ['has fewer characters than resultBytesMax, but more bytes', '日'.repeat(60)],
  ])('%s fails its command permanently and rolls back its writes', async (_what, result) => {
    const databases = { store: store() }
    const odd = command('result.odd', {
      input,
      key,
      databases,
      run: async ({ input, databases }) => {
        await databases.store.insertMany('t', [input])
        return accept(result)
      },
    })
    const app = await appOf([odd], { resultBytesMax: 100 })
    const retries = collectEvents('headrace:retry')
    expect(await app.submit(odd, { n: 1 })).toMatchObject({ status: 'failed', code: 'result-invalid' })
    expect(stored(app)).toEqual([])
    expect(retries).toEqual([])
  })

  it('is undefined becomes null', async () => {
    const empty = command('result.empty', { input, key, run: () => accept(undefined) })
    const app = await appOf([empty])
    expect(await app.submit(empty, { n: 1 })).toMatchObject({ status: 'committed', result: null })
  })

  it('is a rejection larger than resultBytesMax also fails its command', async () => {
    const wordy = command('result.wordy', { input, key, run: () => reject('no', 'x'.repeat(200)) })
    const app = await appOf([wordy], { resultBytesMax: 100 })
    expect(await app.submit(wordy, { n: 1 })).toMatchObject({ status: 'failed', code: 'result-invalid' })
  })
})

describe('a HeadraceError that a handler throws', () => {
  // If the storage itself raised one of these errors, the node would stop or the whole batch would be retried.
  const codes = ['overloaded', 'fenced', 'storage-failed', 'data-corrupt', 'disk-full', 'sql-busy', 'stopping'] as const
  it.each(codes)('fails only that command, in run() and in load(): %s', async (code) => {
    const databases = { store: store() }
    const throwing = ({ n }: { readonly n: number }): void => {
      if (n === 2 || n === 12) throw new HeadraceError(code, 'thrown by a handler')
    }
    const run = command('throw.run', {
      input,
      key,
      databases,
      retries: 1,
      run: async ({ input, databases }) => {
        throwing(input)
        await databases.store.insertMany('t', [input])
        return accept()
      },
    })
    const batch = command('throw.load', {
      input,
      key,
      databases,
      retries: 1,
      load: (commands) => {
        for (const { input } of commands) throwing(input)
        return null
      },
      decide: () => accept(),
      save: async (_state, accepted, db) => {
        const rows = accepted.map(({ input }) => input)
        await db.store.insertMany('t', rows)
      },
    })
    const app = await appOf([run, batch], { batchRetriesMax: 2 })
    const retries = collectEvents('headrace:retry')
    const outcomes = await Promise.all([1, 2, 3].flatMap((n) => [app.submit(run, { n }), app.submit(batch, { n: n + 10 })]))
    const good = { status: 'committed' }
    const bad = { status: 'failed', code }
    expect(outcomes).toMatchObject([good, good, bad, bad, good, good])
    expect(stored(app)).toEqual([1, 3, 11, 13])
    expect(retries.filter(({ way }) => way === 'whole')).toEqual([])
    expect(await app.deadLetters.list({ limit: 10 })).toHaveLength(2)
  })
})

it('a handler that uses a lock on an unavailable engine fails, and the other commands commit', async () => {
  const locks = createLocks(redisLocks({ url: `redis://${refusingAddress}` }))
  onTestFinished(() => locks.close())
  const locking = command('lock.use', {
    input,
    key,
    databases: { store: store() },
    retries: 0,
    timeoutMs: 200,
    run: async ({ input, databases }) => {
      if (input.n === 2) await locks.using('shared', async () => undefined)
      await databases.store.insertMany('t', [input])
      return accept()
    },
  })
  const app = await appOf([locking])
  const outcomes = await Promise.all([1, 2, 3].map((n) => app.submit(locking, { n })))
  expect(outcomes).toMatchObject([{ status: 'committed' }, { status: 'failed' }, { status: 'committed' }])
  expect(stored(app)).toEqual([1, 3])
})
