/**
 * Tests the barrier, which deduplicates the calls that a service receives, on real databases. The calls arrive twice,
 * late, early or out of order, or have nothing to undo.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { repeatCount } from '../../../../test/support/tiers.ts'
import type { Database } from '../../../databases/contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Participant } from '../../../databases/participant-contract.ts'
import { mysql } from '../../../entries/mysql.ts'
import { postgres } from '../../../entries/postgres.ts'
import { writeHandle } from '../../../databases/sqlite/database-handles.ts'
import { DatabaseMethods } from '../../../databases/sqlite/methods/database-methods.ts'
import { createRandom } from '../../../std/random.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { testSeed as seed } from '../../../../test/support/random-seed.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import {
  type BranchCall,
  barrier,
  branchCall,
  type CallOperation,
  mysqlBarrierSql,
  postgresBarrierSql,
  pruneBarrier,
  receiveCall,
  sqliteBarrierSql,
} from './idempotency-barrier.ts'
import { StepRefused } from '../orchestrator/journal.ts'

type Transact = <T>(use: (database: Database) => Promise<T>) => Promise<T>
interface TestDatabase {
  readonly transact: Transact
  close(): Promise<void>
}

const account = 'create table if not exists account (name varchar(60) primary key, balance bigint not null)'

const engines: Readonly<Record<string, { readonly missing: string | null; readonly concurrent: boolean; open(): Promise<TestDatabase> }>> =
  {
    postgres: {
      missing: serverMissing('postgres'),
      concurrent: true,
      open: () => onServer('postgres', (url) => postgres('wallet', { url, schema: `${account}; ${postgresBarrierSql}` }).connect()),
    },
    'postgres at repeatable read': {
      missing: serverMissing('postgres'),
      concurrent: true,
      open: () =>
        onServer('postgres', (url) =>
          postgres('wallet', { url, schema: `${account}; ${postgresBarrierSql}`, isolation: 'repeatable read' }).connect(),
        ),
    },
    mariadb: {
      missing: serverMissing('mariadb'),
      concurrent: true,
      open: () => onServer('mariadb', (url) => mysql('wallet', { url, schema: `${account}; ${mysqlBarrierSql}` }).connect()),
    },
    sqlite: { missing: null, concurrent: false, open: openSqlite },
  }

for (const [engine, { missing, concurrent, open }] of Object.entries(engines)) {
  describe.skipIf(missing !== null)(`the barrier in ${engine}${missing === null ? '' : ` (${missing})`}`, () => {
    const itAtOnce = (name: string, run: () => Promise<void>): void =>
      concurrent ? it(name, run) : it.skip(`${name} (not applicable: ${engine} runs one transaction at a time)`, run)
    let testDatabase: TestDatabase
    let number = 0
    beforeAll(async () => {
      testDatabase = await open()
    }, 60_000)
    afterAll(() => testDatabase?.close())

    const branch = (): { call(operation: CallOperation): BranchCall; name: string; balance(): Promise<number> } => {
      number += 1
      const name = `account${number}`
      const gid = `test_${engine.replaceAll(' ', '_')}_${number}`
      return {
        name,
        call: (operation) => ({ gid, branch: 'wallet', operation, attempt: 1 }),
        balance: () =>
          testDatabase.transact(async (database) => {
            const [row] = await database.selectIn('account', 'name', [name])
            return Number(row?.['balance'] ?? 0)
          }),
      }
    }
    const pay = (name: string, call: BranchCall, amount: number) =>
      testDatabase.transact((database) =>
        barrier(database, call, async () => {
          await database.upsertMany('account', 'name', [{ name, balance: amount }], { add: ['balance'] })
          return { paid: amount, text: 'ä𝄞' }
        }),
      )
    const codeOf = (work: Promise<unknown>): Promise<string> =>
      work.then(
        () => 'nothing',
        (error: unknown) => (HeadraceError.is(error) ? error.code : String(error)),
      )

    it('runs a call once, and returns the same response when the call is repeated', async () => {
      const { name, call, balance } = branch()
      const first = await pay(name, call('do'), 5)
      expect(first).toEqual({ outcome: 'done', answer: { paid: 5, text: 'ä𝄞' } })
      expect(await pay(name, call('do'), 5)).toEqual({ ...first, outcome: 'repeated' })
      expect(await balance()).toBe(5)
      expect(await pay(name, call('undo'), -5)).toMatchObject({ outcome: 'done' })
      expect(await pay(name, call('undo'), -5)).toMatchObject({ outcome: 'repeated' })
      expect(await balance()).toBe(0)
    })

    it('ignores a cancel call that has no earlier try call, and refuses the try call if it arrives late', async () => {
      for (const [forward, back] of [
        ['do', 'undo'],
        ['try', 'cancel'],
        ['can-commit', 'abort'],
      ] as const) {
        const { name, call, balance } = branch()
        expect(await pay(name, call(back), -5)).toEqual({ outcome: 'empty', answer: undefined })
        expect(await codeOf(pay(name, call(forward), 5))).toBe('call-late')
        expect(await pay(name, call(back), -5)).toMatchObject({ outcome: 'repeated' })
        expect(await balance()).toBe(0)
      }
    })

    it('confirms a branch once, and refuses to confirm a branch that was never tried or was cancelled', async () => {
      const { name, call, balance } = branch()
      expect(await codeOf(pay(name, call('confirm'), 5))).toBe('call-early')
      expect(await pay(name, call('try'), 0)).toMatchObject({ outcome: 'done' })
      expect(await pay(name, call('confirm'), 5)).toMatchObject({ outcome: 'done' })
      expect(await pay(name, call('confirm'), 5)).toMatchObject({ outcome: 'repeated' })
      expect(await codeOf(pay(name, call('cancel'), -5))).toBe('call-late')
      expect(await balance()).toBe(5)

      const other = branch()
      await pay(other.name, other.call('try'), 0)
      await pay(other.name, other.call('cancel'), 0)
      expect(await codeOf(pay(other.name, other.call('confirm'), 5))).toBe('call-late')
      const empty = branch()
      await pay(empty.name, empty.call('cancel'), 0)
      expect(await codeOf(pay(empty.name, empty.call('confirm'), 5))).toBe('call-late')
    })

    it('has no record of a call whose transaction was rolled back', async () => {
      const { name, call, balance } = branch()
      const failing = testDatabase.transact((database) =>
        barrier(database, call('try'), async () => {
          await database.upsertMany('account', 'name', [{ name, balance: 5 }], { add: ['balance'] })
          throw new StepRefused('poor')
        }),
      )
      await expect(failing).rejects.toThrow('poor')
      expect(await balance()).toBe(0)
      expect(await pay(name, call('try'), 5)).toMatchObject({ outcome: 'done' })
    })

    it('refuses a response that cannot be stored, and rolls back the call', async () => {
      const { call } = branch()
      const big = testDatabase.transact((database) => barrier(database, call('do'), () => 'x'.repeat(70_000)))
      expect(await codeOf(big)).toBe('result-invalid')
      const circle: { self?: unknown } = {}
      circle.self = circle
      expect(await codeOf(testDatabase.transact((database) => barrier(database, call('do'), () => circle)))).toBe('result-invalid')
      expect(await testDatabase.transact((database) => barrier(database, call('do'), () => undefined))).toMatchObject({ outcome: 'done' })
    })

    itAtOnce('runs only one of many concurrent duplicates, and resolves a race between try and cancel consistently', async () => {
      const { name, call, balance } = branch()
      const ends = await Promise.all(Array.from({ length: 8 }, () => retryUntilSettled(() => pay(name, call('try'), 5))))
      expect(ends.filter((end) => end === 'done')).toHaveLength(1)
      expect(await balance()).toBe(5)
      for (let round = 0; round < repeatCount({ some: 5, all: 20 }); round += 1) {
        const race = branch()
        const [tryOutcome, cancelled] = await Promise.all([
          retryUntilSettled(() => pay(race.name, race.call('try'), 5)),
          retryUntilSettled(() => pay(race.name, race.call('cancel'), -5)),
        ])
        expect([
          ['done', 'done'],
          ['call-late', 'empty'],
        ]).toContainEqual([tryOutcome, cancelled])
        expect(await race.balance()).toBe(0)
      }
    })

    itAtOnce('runs only one of two concurrent calls that would finish a branch in opposite ways', async () => {
      for (const [first, second] of [
        ['confirm', 'cancel'],
        ['cancel', 'confirm'],
        ['do-commit', 'abort'],
      ] as const) {
        const { name, call } = branch()
        await pay(name, call(first === 'do-commit' ? 'can-commit' : 'try'), 0)
        let later: Promise<string> | undefined
        const end = await testDatabase.transact((database) =>
          barrier(database, call(first), async () => {
            later ??= retryUntilSettled(() => pay(`${name}-second`, call(second), 10))
            // Keep the first call open long enough for the second call to get as far as it can.
            for (let trip = 0; trip < 30; trip += 1) await database.sql`select 1 as n`
          }),
        )
        expect([first, end.outcome, await later]).toEqual([first, 'done', 'call-late'])
      }
    })

    itAtOnce('runs only one of confirm and cancel when they arrive before the try call has committed', async () => {
      const { name, call } = branch()
      let confirmed: Promise<string> | undefined
      let cancelled: Promise<string> | undefined
      const trips = async (database: Database): Promise<void> => {
        for (let trip = 0; trip < 30; trip += 1) await database.sql`select 1 as n`
      }
      const tryCall = testDatabase.transact((database) =>
        barrier(database, call('try'), async () => {
          confirmed ??= codeOf(
            testDatabase.transact((confirming) => {
              // Delay the reads of the `confirm` call until the `try` call has committed.
              const late: Database = new Proxy(confirming, {
                get(target, method: keyof Database) {
                  const original = (target[method] as (...values: unknown[]) => Promise<unknown>).bind(target)
                  return method === 'selectIn' ? (...values: unknown[]) => tryCall.then(() => original(...values)) : original
                },
              })
              return barrier(late, call('confirm'), async () => {
                cancelled ??= retryUntilSettled(() => pay(name, call('cancel'), 0))
                await trips(confirming)
              })
            }),
          )
          await trips(database)
        }),
      )
      await tryCall
      const end = await confirmed
      cancelled ??= retryUntilSettled(() => pay(name, call('cancel'), 0))
      expect([
        ['nothing', 'call-late'],
        ['call-early', 'done'],
      ]).toContainEqual([end, await cancelled])
    })

    itAtOnce('lets two branches of one transaction confirm or cancel concurrently', async () => {
      for (const operation of ['cancel', 'confirm'] as const) {
        const { name, call } = branch()
        const other = { ...call(operation), branch: 'fees' }
        await pay(name, call('try'), 0)
        await pay(name, { ...other, operation: 'try' }, 0)
        const ends = await testDatabase.transact(async (database) => {
          const outer = await barrier(database, call(operation), () =>
            testDatabase.transact((inner) => barrier(inner, other, () => 'inner')),
          )
          return [outer.outcome, outer.answer]
        })
        expect(ends).toEqual(['done', { outcome: 'done', answer: 'inner' }])
      }
    })

    it('reaches the correct state regardless of the order in which calls and their duplicates arrive', async () => {
      const random = createRandom(seed)
      for (let round = 0; round < repeatCount({ some: 8, all: 25 }); round += 1) {
        const context = `HEADRACE_SEED=${seed}, round ${round}`
        const { name, call, balance } = branch()
        const goesForward = random.chance(0.5)
        // The calls that a coordinator could have sent, each one to three times, in random order.
        const sent = random.shuffle(
          (goesForward ? (['try', 'confirm'] as const) : (['try', 'cancel'] as const)).flatMap((each) =>
            Array.from({ length: random.between(1, 3) }, () => each),
          ),
        )
        let confirmed = 0
        for (const operation of sent) {
          const end = await retryUntilSettled(() => pay(name, call(operation), operation === 'try' ? 5 : operation === 'cancel' ? -5 : 100))
          if (operation === 'confirm' && end === 'done') confirmed += 1
          if (operation === 'confirm') expect(['done', 'repeated', 'call-early'], context).toContain(end)
        }
        const left = await balance()
        if (!goesForward) expect([left, confirmed], context).toEqual([0, 0])
        else expect([left, confirmed > 1], context).toEqual([5 + 100 * confirmed, false])
      }
    })

    it('prunes the records of old calls, transaction by transaction', async () => {
      const { name, call, balance } = branch()
      await pay(name, call('do'), 1)
      await testDatabase.transact((database) => pruneBarrier(database, 1_000))
      expect(await pay(name, call('do'), 1)).toMatchObject({ outcome: 'repeated' })
      let pruned = 0
      for (let count = 1; count > 0; pruned += count)
        count = await testDatabase.transact((database) => pruneBarrier(database, Date.now() + 1_000, 5))
      expect(pruned).toBeGreaterThan(1)
      expect(await pay(name, call('do'), 1)).toMatchObject({ outcome: 'done' })
      expect(await balance()).toBe(2)
    })

    itAtOnce('does not prune a call that arrives while the pruning searches for old calls', async () => {
      const { name, call } = branch()
      await pay(name, call('try'), 0)
      const tryAt = Date.now()
      while (Date.now() === tryAt);
      const before = Date.now()
      const pruning = testDatabase.transact((database) =>
        pruneBarrier(
          {
            ...database,
            async sql(...query) {
              const found = await database.sql(...query)
              await pay(name, call('confirm'), 5)
              return found as never
            },
          },
          before,
        ),
      )
      expect(['nothing', 'sql-conflict']).toContain(await codeOf(pruning))
      expect(await pay(name, call('confirm'), 5)).toMatchObject({ outcome: 'repeated' })
    })

    it('responds to a request with an HTTP status and a body', async () => {
      const { name, call } = branch()
      const { gid } = call('try')
      const receive = (operation: string, handler?: () => unknown) =>
        receiveCall({
          headers: { 'headrace-gid': gid, 'headrace-branch': 'wallet', 'headrace-operation': operation, 'headrace-attempt': '1' },
          transaction: testDatabase.transact,
          handlers: {
            try: async (database) => {
              await database.upsertMany('account', 'name', [{ name, balance: 1 }], { add: ['balance'] })
              return handler?.() ?? { ok: true }
            },
            confirm: () => undefined,
          },
        })
      const no = (): never => {
        throw new StepRefused('poor', 'No money.')
      }
      const defect = (): never => {
        throw new Error('secret')
      }
      expect(await receive('try', no)).toEqual({ status: 409, body: { code: 'poor', message: 'No money.' } })
      expect(await receive('try', defect)).toEqual({ status: 500, body: { code: 'service-failed', message: 'The service failed.' } })
      expect(await receive('confirm')).toMatchObject({ status: 409, body: { code: 'call-early' } })
      expect(await receive('try')).toEqual({ status: 200, body: { ok: true } })
      expect(await receive('confirm')).toEqual({ status: 200, body: null })
      expect(await receive('undo')).toMatchObject({ status: 400, body: { code: 'call-invalid' } })
    })
  })
}

describe('the headers of a call', () => {
  const right = { 'headrace-gid': 'shop_1', 'headrace-branch': 'wallet', 'headrace-operation': 'try', 'headrace-attempt': '3' }

  it('identify the transaction, the branch, the operation and the attempt', () => {
    expect(branchCall(right)).toEqual({ gid: 'shop_1', branch: 'wallet', operation: 'try', attempt: 3 })
  })

  it('may be repeated with the same value, but not with different values', () => {
    const twice = Object.fromEntries(Object.entries(right).map(([name, value]) => [name, `${value}, ${value}`]))
    expect(branchCall(twice)).toEqual(branchCall(right))
    expect(() => branchCall({ ...right, 'headrace-gid': 'a, b' })).toThrow('twice, with different values')
  })

  it.each([
    ['no gid', { 'headrace-gid': undefined }],
    ['two gids', { 'headrace-gid': ['a', 'b'] }],
    ['a gid with invalid characters', { 'headrace-gid': "a';drop" }],
    ['a gid that is too long', { 'headrace-gid': 'a'.repeat(61) }],
    ['an invalid branch', { 'headrace-branch': '../x' }],
    ['an unknown operation', { 'headrace-operation': 'constructor' }],
    ['an attempt that is not a number', { 'headrace-attempt': '1e9' }],
    ['attempt 0', { 'headrace-attempt': '0' }],
  ])('are refused with %s', (_, wrong) => {
    expect(() => branchCall({ ...right, ...wrong })).toThrow(expect.objectContaining({ code: 'call-invalid' }) as Error)
  })
})

/** Retries a call after retryable errors, as a coordinator would. Returns the outcome of the call, or the code of its last error. */
async function retryUntilSettled(call: () => Promise<{ readonly outcome: string }>): Promise<string> {
  for (let attempt = 0; ; attempt += 1) {
    try {
      return (await call()).outcome
    } catch (error) {
      if (!HeadraceError.is(error)) throw error
      if (!error.retryable || attempt > 20) return error.code
    }
  }
}

async function onServer(kind: 'postgres' | 'mariadb', connect: (url: string) => Promise<Participant>): Promise<TestDatabase> {
  const participant = await connect(await newDatabase(kind))
  await participant.migrate()
  let number = 0
  return {
    async transact(use) {
      number += 1
      const branch = await participant.begin({ gid: `receive_${number}`, statementTimeoutMs: 20_000 })
      try {
        const value = await use(branch.database)
        await branch.commit()
        return value
      } catch (error) {
        await branch.abort()
        throw error
      }
    },
    close: () => participant.close(),
  }
}

async function openSqlite(): Promise<TestDatabase> {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-test-barrier-'))
  const file = new DatabaseSync(join(folder, 'wallet.sqlite'))
  file.exec(`${account}; ${sqliteBarrierSql}`)
  const methods = new DatabaseMethods('wallet', file)
  const database = writeHandle(async (call) => methods.run(call))
  return {
    async transact(use) {
      file.exec('begin immediate')
      try {
        const value = await use(database)
        file.exec('commit')
        return value
      } catch (error) {
        file.exec('rollback')
        throw error
      }
    },
    async close() {
      file.close()
      rmSync(folder, { recursive: true, force: true })
    },
  }
}
