/**
 * Tests the guarantees of every participant in a global transaction (`databases/participant-contract.ts`), on a real
 * server. Each driver's test supplies a harness that opens participants, disrupts their connections, and performs an
 * operator's manual actions:
 *
 *   participantConformance({ describe, it }, 'postgres', harness)
 *
 * Every test case uses its own gids and row ids, so the cases can share a server. A harness omits the features that its
 * engine lacks, and the cases that need those features are shown as skipped.
 */
import assert from 'node:assert/strict'
import { HeadraceError } from '../../../src/std/errors/errors.ts'
import type { Branch, BranchEnd, BranchStart, Decision, PartitionEpoch, Participant } from '../../../src/databases/participant-contract.ts'
import { databaseConformance } from './method-conformance.ts'
import { codeOf } from '../assertions.ts'
import type { TcpProxy } from '../tcp-proxy.ts'

export interface OpenParticipantOptions {
  /** If true, the participant connects through the harness's `proxy()`. Default: false. */
  readonly proxied?: boolean
  /** With 'missing', the participant is opened on a database that has none of Headrace's tables. Default: 'migrated'. */
  readonly tables?: 'migrated' | 'missing'
  /** The name of the participant. Participants with different names still use the same database. Default: 'left'. */
  readonly name?: string
}

export interface ParticipantHarness {
  /**
   * Opens a new participant, as another process would. The suite closes the participant. All participants use the same
   * database, which contains Headrace's tables and these two:
   * - `item (id text primary key not null, n bigint not null, note text)`
   * - `pair (a text, b bigint, n bigint not null, primary key (a, b))`
   */
  open(options?: OpenParticipantOptions): Promise<Participant>
  /** Deletes all rows from the tables `item` and `pair`. */
  empty(): Promise<void>
  /** Alters a table without going through any participant, as an app's migration does. Omit this method if the engine has no SQL. */
  alter?(sql: string): Promise<void>
  /** Inserts a row into the table `item` through the raw client of a branch. */
  insertRaw(client: unknown, id: string, n: number): Promise<void>
  /**
   * Releases or closes the raw client of a branch, as an app would do with its own client. Omit this method if the
   * client has no such operation.
   */
  releaseClient?(client: unknown): void
  /**
   * Commits or rolls back a prepared branch manually, as an operator would at the engine's SQL prompt. Omit this method
   * if the engine cannot prepare.
   */
  byHand?(end: BranchEnd, gid: string, participant: string): Promise<void>
  /** Stops the server and restarts it on the same data. Omit this method if the engine has no server. */
  restart?(how: 'gently' | 'kill -9'): Promise<void>
  /** Returns the TCP proxy between a proxied participant and the server. Omit this method if the engine does not use the network. */
  proxy?(): TcpProxy
  /** True if several branches can write concurrently. Default: true. */
  readonly concurrent?: boolean
  /** True if the participant creates Headrace's tables automatically, so that they are never missing. Default: false. */
  readonly migratesItself?: boolean
}

export interface ParticipantRunner {
  describe(name: string, define: () => void): void
  readonly it: ((name: string, run: () => Promise<void>) => void) & { readonly skip?: (name: string, run: () => Promise<void>) => void }
}

/** The statement timeout for branches that must not time out. It is long enough to outlast pauses of the test machine. */
const statementTimeoutMs = 20_000
/** The statement timeout for branches that something else must end. The test times out before it does. */
const hourMs = 3_600_000
/** The maximum time for which a call is retried after retryable errors, in milliseconds. */
const maxElapsedMs = 30_000

let nameCounter = 0
const run = `${process.pid.toString(36)}${Date.now().toString(36)}`
const newGid = (): string => `t_${run}_${nameCounter++}`
const newId = (): string => `i-${run}-${nameCounter++}`

export function participantConformance(runner: ParticipantRunner, engine: string, harness: ParticipantHarness): void {
  const { describe } = runner
  const { concurrent = true, migratesItself = false } = harness

  type Open = (options?: OpenParticipantOptions) => Promise<Participant>
  /**
   * Registers a test case, and closes the participants that the case opened when it finishes. The case is skipped if
   * the harness lacks a feature in `needs`.
   */
  const guarantee = (
    name: string,
    needs: readonly (keyof ParticipantHarness | 'concurrency' | 'missing tables')[],
    test: (open: Open) => Promise<void>,
  ): void => {
    const lacking = needs.filter((need) =>
      need === 'concurrency' ? !concurrent : need === 'missing tables' ? migratesItself : harness[need] === undefined,
    )
    const body = async (): Promise<void> => {
      const opened: Participant[] = []
      try {
        await test(async (options) => {
          const participant = await harness.open(options)
          opened.push(participant)
          return participant
        })
      } finally {
        harness.proxy?.().heal()
        await Promise.all(opened.map((participant) => participant.close()))
      }
    }
    if (lacking.length === 0) runner.it(name, body)
    else runner.it.skip?.(`${name} (not applicable: ${engine} has no ${lacking.join(', ')})`, body)
  }

  describe(`the participant ${engine}: a branch`, () => {
    guarantee('makes its changes and its commit marker visible atomically when it commits', [], async (open) => {
      const [one, other] = [await open(), await open()]
      const [gid, id] = [newGid(), newId()]
      const branch = await begin(one, gid)
      assert.equal(branch.participant, one.name)
      assert.equal(branch.gid, gid)
      assert.equal(await branch.database.insertMany('item', [item(id, 1)]), 1)
      assert.equal(await amountOf(other, id), null, 'seen before the commit')
      await branch.commit()
      assert.equal(await amountOf(other, id), 1)
      assert.equal(await other.marker(gid), 'committed')
      const refused = newGid()
      await other.settle(refused)
      if (other.marked !== undefined) assert.deepEqual(await other.marked([newGid(), refused, gid]), [gid])
      if (other.exchange === undefined) return
      const adds = { gid: newGid(), verdict: 'abort', participants: ['a'], decidedAt: 7 } as const
      const state = async (): Promise<unknown[]> => [await one.marker(gid), await one.decision(adds.gid)]
      for (const lacking of [refused, newGid()]) assert.equal(await other.exchange({ needs: [gid, lacking], adds, drops: [gid] }), false)
      assert.deepEqual(await state(), ['committed', null])
      for (const need of [gid, adds.gid]) assert.equal(await other.exchange({ needs: [need], adds, drops: [gid] }), true)
      assert.deepEqual(await state(), [null, adds])
      assert.equal(await other.exchange({ needs: [], adds: null, drops: [adds.gid] }), true)
      assert.deepEqual(await state(), [null, null])
    })

    guarantee('can have its commit marker deleted while another participant has a prepared branch', ['concurrency'], async (open) => {
      const [one, other] = [await open(), await open()]
      const gids = Array.from({ length: 24 }, () => newGid())
      for (const gid of gids) await one.settle(gid)
      const foreign = await begin(other, newGid())
      await foreign.database.insertMany('item', [item(newId(), 1)])
      await foreign.prepare()
      try {
        await one.forget(gids)
      } finally {
        await other.rollbackPrepared(foreign.gid)
      }
      for (const gid of gids) assert.equal(await one.marker(gid), null)
    })

    guarantee('leaves no changes when it is aborted, and refuses later calls', [], async (open) => {
      const one = await open()
      const [gid, id] = [newGid(), newId()]
      const branch = await begin(one, gid)
      await branch.database.insertMany('item', [item(id, 1)])
      await branch.abort()
      await branch.abort()
      assert.equal(await amountOf(one, id), null)
      assert.equal(await one.marker(gid), null)
      assert.equal(await codeOf(branch.database.selectIn('item', 'id', [id])), 'transaction-closed')
      assert.equal(await codeOf(branch.commit()), 'transaction-closed')
      assert.equal(await codeOf(branch.savepoint()), 'transaction-closed')
      assert.throws(() => branch.client, { code: 'transaction-closed' })
    })

    guarantee('leaves no changes when it is aborted while any kind of call is in flight', [], async (open) => {
      const one = await open()
      const [existing, added] = [newId(), newId()]
      await commitOne(one, newGid(), existing)
      const calls: ((branch: Branch) => Promise<unknown>)[] = [
        ({ database }) => database.insertMany('item', [item(added, 1)]),
        ({ database }) => database.upsertMany('item', 'id', [item(added, 1), item(existing, 9)]),
        ({ database }) => database.addMany('item', 'id', [{ id: existing, n: 1 }]),
        ({ database }) => database.updateMany('item', 'id', [{ id: existing, n: 9 }]),
        ({ database }) => database.deleteIn('item', 'id', [existing]),
        ({ database }) => database.sql`update item set n = 9 where id = ${existing}`,
        (branch) => Promise.all([branch.savepoint(), branch.database.insertMany('item', [item(added, 1)])]),
      ]
      for (const call of calls) {
        // A new participant has not cached any table definitions, so the call needs the largest number of round trips.
        const other = await open()
        const branch = await begin(other, newGid())
        await branch.savepoint()
        const called = codeOf(call(branch))
        await yieldTurns(1)
        await branch.abort()
        await called
        assert.equal(await codeOf(call(branch)), 'transaction-closed')
        await other.close()
        assert.deepEqual([await amountOf(one, existing), await amountOf(one, added)], [1, null], String(call))
      }
    })

    guarantee('exposes its client only while it is open', [], async (open) => {
      const one = await open()
      for (const end of ['abort', 'commit'] as const) {
        const [first, late] = [newId(), newId()]
        const branch = await begin(one, newGid())
        const { client } = branch
        await harness.insertRaw(client, first, 1)
        await branch[end]()
        // Simulate a handler that keeps running after its timeout.
        await harness.insertRaw(client, late, 1).catch(() => undefined)
        // Such a handler may await only the first of several calls. The refused calls must not crash the process, and must be
        // reported only once.
        const reported: unknown[] = []
        const record = (error: unknown): unknown => reported.push(HeadraceError.is(error) ? error.code : error)
        const { emitWarning } = process
        process.emitWarning = record
        process.on('unhandledRejection', record)
        const sent = [sendUnawaited(client), sendUnawaited(client)].filter(Boolean)
        await yieldTurns(3)
        process.off('unhandledRejection', record)
        process.emitWarning = emitWarning
        assert.deepEqual(reported, sent.length > 0 ? ['transaction-closed'] : [])
        assert.deepEqual([await amountOf(one, first), await amountOf(one, late)], [end === 'commit' ? 1 : null, null])
      }
    })

    guarantee('reports a statement of its client before it returns to the caller', ['alter'], async (open) => {
      let isReported = false
      const onClientCall = (): void => {
        isReported = true
      }
      const branch = await (await open()).begin({ gid: newGid(), statementTimeoutMs, onClientCall })
      const { client } = branch
      const wasReportedEarly = isReported
      const inserted = harness.insertRaw(client, newId(), 1)
      const reports = [wasReportedEarly, isReported]
      await inserted
      await branch.abort()
      assert.deepEqual(reports, [false, true])
    })

    guarantee('keeps exclusive use of its client even if the app releases the client', ['releaseClient'], async (open) => {
      const one = await open()
      for (const end of ['abort', 'commit'] as const) {
        const [first, second, other] = [newId(), newId(), newId()]
        const branch = await begin(one, newGid())
        const { client } = branch
        await harness.insertRaw(client, first, 1)
        harness.releaseClient?.(client)
        if (concurrent) await commitOne(one, newGid(), other)
        await harness.insertRaw(client, second, 1)
        await branch[end]()
        harness.releaseClient?.(client)
        const expectedAmount = end === 'commit' ? 1 : null
        assert.deepEqual([await amountOf(one, first), await amountOf(one, second)], [expectedAmount, expectedAmount])
        if (concurrent) assert.equal(await amountOf(one, other), 1)
      }
    })

    guarantee('refuses statements through its client once its commit is in flight', ['proxy'], async (open) => {
      const [one, other] = [await open({ proxied: true }), await open()]
      const [first, late] = [newId(), newId()]
      const branch = await begin(one, newGid())
      const { client } = branch
      await harness.insertRaw(client, first, 1)
      harness.proxy?.().hold('up')
      const committing = branch.commit()
      await yieldTurns(5)
      // Simulate a handler that did not await one of its calls.
      const errorCode = codeOf(harness.insertRaw(client, late, 1))
      harness.proxy?.().heal()
      await committing
      assert.equal(await errorCode, 'transaction-closed')
      assert.deepEqual([await amountOf(other, first), await amountOf(other, late)], [1, null])
    })

    guarantee('cannot be rescued by a savepoint that was created after a failure', [], async (open) => {
      const one = await open()
      const [id, next] = [newId(), newId()]
      const branch = await begin(one, newGid())
      await branch.database.insertMany('item', [item(id, 1)])
      assert.equal(await codeOf(branch.database.insertMany('item', [item(id, 2)])), 'sql-failed')
      await branch.savepoint().catch(() => undefined)
      await branch.database.insertMany('item', [item(next, 1)]).catch(() => undefined)
      await branch.rollbackToSavepoint().catch(() => undefined)
      assert.notEqual(await codeOf(branch.commit()), 'nothing')
      await branch.abort()
      assert.deepEqual([await amountOf(one, id), await amountOf(one, next)], [null, null])
    })

    guarantee('rolls back only the changes made after its savepoint', [], async (open) => {
      const one = await open()
      const [a, b, c] = [newId(), newId(), newId()]
      const branch = await begin(one, newGid())
      await branch.database.insertMany('item', [item(a, 1)])
      await branch.savepoint()
      await branch.database.insertMany('item', [item(b, 1)])
      await branch.rollbackToSavepoint()
      await branch.savepoint()
      await branch.database.insertMany('item', [item(c, 1)])
      await branch.releaseSavepoint()
      await branch.commit()
      assert.deepEqual([await amountOf(one, a), await amountOf(one, b), await amountOf(one, c)], [1, null, 1])
    })

    guarantee('can roll back to its savepoint more than once', [], async (open) => {
      const one = await open()
      const [a, b, c] = [newId(), newId(), newId()]
      const branch = await begin(one, newGid())
      await branch.savepoint()
      for (const id of [a, b]) {
        await branch.database.insertMany('item', [item(id, 1)])
        await branch.rollbackToSavepoint()
      }
      await branch.database.insertMany('item', [item(c, 1)])
      await branch.releaseSavepoint()
      await branch.commit()
      assert.deepEqual([await amountOf(one, a), await amountOf(one, b), await amountOf(one, c)], [null, null, 1])
    })

    guarantee('does not roll back to a savepoint that was already rolled back and released', [], async (open) => {
      const branch = await begin(await open(), newGid())
      await branch.savepoint()
      await branch.rollbackToSavepoint()
      await branch.releaseSavepoint()
      const code = await codeOf(branch.rollbackToSavepoint())
      await branch.abort()
      assert.notEqual(code, 'nothing')
    })

    guarantee('treats a statement error as a vote to abort', [], async (open) => {
      for (const end of ['commit', 'prepare'] as const) {
        const one = await open()
        if (end === 'prepare' && !one.canPrepare) continue
        const [gid, id] = [newGid(), newId()]
        const branch = await begin(one, gid)
        await branch.database.insertMany('item', [item(id, 1)])
        assert.equal(await codeOf(branch.database.insertMany('item', [item(id, 2)])), 'sql-failed')
        assert.notEqual(await codeOf(branch[end]()), 'nothing')
        await branch.abort()
        assert.equal(await amountOf(one, id), null)
        assert.equal(await one.marker(gid), null)
        if (one.canPrepare) assert.deepEqual(await one.prepared(gid), [])
      }
    })

    guarantee('fails if a call that was not awaited fails', [], async (open) => {
      const one = await open()
      const [gid, id] = [newGid(), newId()]
      const branch = await begin(one, gid)
      await branch.database.insertMany('item', [item(id, 1)])
      void branch.database.insertMany('item', [item(id, 2)])
      assert.notEqual(await codeOf(branch.commit()), 'nothing')
      await branch.abort()
      assert.equal(await amountOf(one, id), null)
    })

    guarantee('continues after a statement error if it rolls back to an earlier savepoint', [], async (open) => {
      const one = await open()
      const [id, next] = [newId(), newId()]
      const branch = await begin(one, newGid())
      await branch.database.insertMany('item', [item(id, 1)])
      await branch.savepoint()
      assert.equal(await codeOf(branch.database.insertMany('item', [item(id, 2)])), 'sql-failed')
      await branch.rollbackToSavepoint()
      await branch.database.insertMany('item', [item(next, 3)])
      await branch.commit()
      assert.deepEqual([await amountOf(one, id), await amountOf(one, next)], [1, 3])
    })

    guarantee('writes rows back as they were read, even if a column was added in the meantime', ['alter'], async (open) => {
      const one = await open()
      const [id, added] = [newId(), `added_${nameCounter++}`]
      const write = (run: (branch: Branch) => Promise<unknown>): Promise<void> => commitWithRetry(one, run)
      const save = () =>
        write(async ({ database }) => {
          const rows = await database.selectIn('item', 'id', [id])
          await database.updateMany(
            'item',
            'id',
            rows.map((row) => ({ ...row, n: Number(row['n']) + 1 })),
          )
        })
      await write(({ database }) => database.insertMany('item', [item(id, 1)]))
      await save()
      await harness.alter?.(`alter table item add column ${added} int`)
      try {
        await save()
        assert.equal(await amountOf(one, id), 3)
      } finally {
        await harness.alter?.(`alter table item drop column ${added}`)
      }
    })

    guarantee('uses the current type of a column after the type has changed', ['alter'], async (open) => {
      const one = await open()
      const table = `moved_${nameCounter++}`
      const codes = async (): Promise<unknown[]> =>
        (await one.reader.sql([`select code from ${table} order by id`] as never)).map(({ code }) => code)
      const write = (run: (branch: Branch) => Promise<unknown>): Promise<void> => commitWithRetry(one, run)
      const uses: [use: () => Promise<unknown>, left: unknown[]][] = [
        [() => write(({ database }) => database.insertMany(table, [{ id: 3, code: '00123' }])), ['123', '123 b', '00123']],
        [() => write(({ database }) => database.updateMany(table, 'id', [{ id: 1, code: '007' }])), ['007', '123 b']],
        [() => write(({ database }) => database.deleteIn(table, 'code', ['123'])), ['123 b']],
        [async () => assert.equal((await one.reader.selectIn(table, 'code', ['123'])).length, 1), ['123', '123 b']],
      ]
      for (const [use, left] of uses) {
        await harness.alter?.(`create table ${table} (id int not null primary key, code int)`)
        try {
          await write(({ database }) => database.insertMany(table, [{ id: 1, code: 5 }]))
          // Simulate a migration of the app that runs while a node keeps working.
          await harness.alter?.(
            `alter table ${table} drop column code; alter table ${table} add column code varchar(20);
             update ${table} set code = '123'; insert into ${table} (id, code) values (2, '123 b')`,
          )
          await use()
          assert.deepEqual(await codes(), left)
        } finally {
          await harness.alter?.(`drop table ${table}`)
        }
      }
    })

    guarantee('reports whether it has written anything', [], async (open) => {
      const one = await open()
      const reading = await begin(one, newGid())
      assert.equal(reading.wrote, false)
      await reading.database.selectIn('item', 'id', [newId()], { lock: false })
      assert.equal(reading.wrote, false)
      await reading.database.deleteIn('item', 'id', [newId()])
      assert.equal(reading.wrote, true)
      await reading.abort()

      const raw = await begin(one, newGid())
      const id = newId()
      await harness.insertRaw(raw.client, id, 5)
      assert.equal(raw.wrote, true)
      await raw.commit()
      assert.equal(await amountOf(one, id), 5)
    })

    guarantee('cannot reuse a gid, and changes nothing if it tries', [], async (open) => {
      const one = await open()
      const [gid, id] = [newGid(), newId()]
      await commitOne(one, gid, newId())
      for (const end of ['commit', 'prepare'] as const) {
        if (end === 'prepare' && !one.canPrepare) continue
        const branch = await begin(one, gid)
        await branch.database.insertMany('item', [item(id, 1)])
        assert.equal(await codeOf(branch[end]()), 'gid-taken')
        await branch.abort()
        assert.equal(await amountOf(one, id), null)
      }
    })

    guarantee('refuses a gid with invalid characters', [], async (open) => {
      const one = await open()
      for (const gid of ['', 'A', "a'; drop table item; --", 'é', 'a'.repeat(61)]) {
        const code = await codeOf(begin(one, gid).then((branch) => branch.abort()))
        assert.equal(code, 'option-invalid', gid)
      }
    })

    guarantee('cancels a statement that times out, and treats the timeout as a vote to abort', ['concurrency'], async (open) => {
      const one = await open()
      const id = newId()
      await commitOne(one, newGid(), id)
      const holder = await begin(one, newGid())
      await holder.database.addMany('item', 'id', [{ id, n: 1 }])
      const waiter = await retry(() => begin(one, newGid(), { statementTimeoutMs: 200 }))
      assert.equal(await codeOf(waiter.database.addMany('item', 'id', [{ id, n: 1 }])), 'engine-timeout')
      assert.notEqual(await codeOf(waiter.commit()), 'nothing')
      await waiter.abort()
      await holder.commit()
      assert.equal(await amountOf(one, id), 2)
    })

    guarantee(
      'waits for a row that another transaction has locked no longer than the configured timeout',
      ['concurrency'],
      async (open) => {
        const one = await open()
        const id = newId()
        await commitOne(one, newGid(), id)
        const holder = await begin(one, newGid())
        await holder.database.addMany('item', 'id', [{ id, n: 1 }])
        const waiter = await begin(one, newGid(), { lockTimeoutMs: 50 })
        assert.equal(await codeOf(waiter.database.addMany('item', 'id', [{ id, n: 1 }])), 'row-locked')
        assert.notEqual(await codeOf(waiter.commit()), 'nothing')
        await waiter.abort()
        await holder.commit()
        assert.equal(await amountOf(one, id), 2)
      },
    )

    guarantee('cancels the running statement when its signal is aborted', ['concurrency'], async (open) => {
      const one = await open()
      const id = newId()
      await commitOne(one, newGid(), id)
      const holder = await begin(one, newGid())
      await holder.database.addMany('item', 'id', [{ id, n: 1 }])
      const controller = new AbortController()
      const waiter = await begin(one, newGid(), { signal: controller.signal, statementTimeoutMs: hourMs })
      const waiting = codeOf(waiter.database.addMany('item', 'id', [{ id, n: 1 }]))
      controller.abort()
      assert.equal(await waiting, 'wait-aborted')
      assert.notEqual(await codeOf(waiter.commit()), 'nothing')
      await waiter.abort()
      await holder.commit()
      assert.equal(await amountOf(one, id), 2)
    })

    guarantee('can be aborted while its commit waits for a call that was not awaited', ['concurrency'], async (open) => {
      const one = await open()
      const id = newId()
      await commitOne(one, newGid(), id)
      const holder = await begin(one, newGid())
      await holder.database.addMany('item', 'id', [{ id, n: 1 }])
      for (const by of ['signal', 'abort'] as const) {
        const controller = new AbortController()
        const waiter = await begin(one, newGid(), { signal: controller.signal, statementTimeoutMs: hourMs })
        void waiter.database.addMany('item', 'id', [{ id, n: 1 }])
        const committing = codeOf(waiter.commit())
        await yieldTurns(2)
        if (by === 'signal') controller.abort()
        else await waiter.abort()
        assert.notEqual(await committing, 'nothing')
        await waiter.abort()
      }
      await holder.commit()
      assert.equal(await amountOf(one, id), 2)
    })

    guarantee('does not begin if its signal is already aborted', [], async (open) => {
      const one = await open()
      assert.equal(await codeOf(begin(one, newGid(), { signal: AbortSignal.abort() })), 'wait-aborted')
    })

    guarantee('is refused by a closed participant', [], async (open) => {
      const one = await open()
      await one.close()
      await one.close()
      assert.equal(await codeOf(begin(one, newGid())), 'engine-unavailable')
      assert.equal(await codeOf(one.marker(newGid())), 'engine-unavailable')
      assert.equal(await codeOf(one.reader.selectIn('item', 'id', ['x'])), 'engine-unavailable')
    })

    guarantee('ends when its participant closes, even if the branch is still beginning', [], async (open) => {
      const other = await open()
      const id = newId()
      for (let passed = 0; passed < 5; passed++) {
        const one = await open()
        await (await begin(one, newGid())).commit()
        const beginning = begin(one, newGid(), { epochs: [{ deployment: newGid(), partition: 0, epoch: 1 }], statementTimeoutMs: hourMs })
        const errorCode = codeOf(beginning)
        await yieldTurns(passed)
        await one.close()
        const code = await errorCode
        if (code !== 'nothing') continue
        const branch = await beginning
        assert.notEqual(await codeOf(branch.database.insertMany('item', [item(id, 1)])), 'nothing')
        assert.notEqual(await codeOf(branch.commit()), 'nothing')
        await branch.abort()
      }
      assert.equal(await amountOf(other, id), null)
    })

    guarantee('reports which tables are missing and how to create them', ['missing tables'], async (open) => {
      const bare = await open({ tables: 'missing' })
      const code = await codeOf(
        (async () => {
          const branch = await begin(bare, newGid())
          try {
            await branch.commit()
          } finally {
            await branch.abort()
          }
        })(),
      )
      assert.equal(code, 'tables-missing')
      assert.equal(await codeOf(bare.marker(newGid())), 'tables-missing')
      const findings = await bare.check()
      assert.ok(
        findings.some(({ level, message }) => level === 'error' && /headrace_/.test(message)),
        JSON.stringify(findings),
      )
    })

    guarantee('reports no problem for a database that is set up, and allows the setup to run twice', [], async (open) => {
      const one = await open()
      await one.migrate()
      const findings = await one.check()
      assert.ok(findings.length > 0)
      assert.deepEqual(
        findings.filter(({ level }) => level === 'error'),
        [],
      )
      assert.match(one.migration(), /headrace_branch/)
    })
  })

  describe(`the participant ${engine}: prepare`, () => {
    guarantee('keeps the changes invisible to other sessions until any participant commits the branch', ['byHand'], async (open) => {
      const [one, other] = [await open(), await open()]
      const [gid, id] = [newGid(), newId()]
      await prepareOne(one, gid, id)
      assert.equal(await amountOf(other, id), null)
      assert.deepEqual(
        (await other.prepared(gid)).map((branch) => branch.gid),
        [gid],
      )
      await retry(() => other.commitPrepared(gid))
      assert.equal(await amountOf(one, id), 1)
      assert.equal(await one.marker(gid), 'committed')
      assert.deepEqual(await other.prepared(gid), [])
      await retry(() => other.commitPrepared(gid))
      await retry(() => one.commitPrepared(gid))
      assert.equal(await amountOf(one, id), 1)
    })

    guarantee('can be rolled back by any participant, repeatedly', ['byHand'], async (open) => {
      const [one, other] = [await open(), await open()]
      const [gid, id] = [newGid(), newId()]
      await prepareOne(one, gid, id)
      await retry(() => other.rollbackPrepared(gid))
      await retry(() => one.rollbackPrepared(gid))
      assert.equal(await amountOf(one, id), null)
      assert.equal(await one.marker(gid), 'aborted')
      assert.deepEqual(await one.prepared(gid), [])
      await commitOne(one, newGid(), id)
    })

    guarantee('refuses later calls on the branch', ['byHand'], async (open) => {
      const one = await open()
      const gid = newGid()
      const branch = await prepareOne(one, gid, newId())
      assert.equal(await codeOf(branch.database.deleteIn('item', 'id', ['x'])), 'transaction-closed')
      assert.equal(await codeOf(branch.commit()), 'transaction-closed')
      await branch.abort()
      assert.equal((await one.prepared(gid)).length, 1, 'abort undid a prepared branch')
      await retry(() => one.rollbackPrepared(gid))
    })

    for (const how of ['gently', 'kill -9'] as const) {
      guarantee(`survives a restart of the server (${how}) between prepare and commit`, ['byHand', 'restart'], async (open) => {
        const one = await open()
        const [committed, rolledBack] = [newGid(), newGid()]
        const [committedId, rolledBackId] = [newId(), newId()]
        await prepareOne(one, committed, committedId)
        await prepareOne(one, rolledBack, rolledBackId)
        await harness.restart?.(how)
        const other = await open()
        assert.deepEqual((await retry(() => other.prepared('t_'))).map(({ gid }) => gid).sort(), [committed, rolledBack].sort())
        await retry(() => one.commitPrepared(committed))
        await retry(() => other.rollbackPrepared(rolledBack))
        assert.deepEqual([await amountOf(other, committedId), await amountOf(other, rolledBackId)], [1, null])
        assert.deepEqual(await other.prepared('t_'), [])
      })
    }

    guarantee('preserves a commit across kill -9 of the server', ['restart'], async (open) => {
      const one = await open()
      const [gid, id] = [newGid(), newId()]
      await commitOne(one, gid, id)
      await harness.restart?.('kill -9')
      assert.equal(await retry(() => amountOf(one, id)), 1)
      assert.equal(await one.marker(gid), 'committed')
    })

    guarantee('fails with gid-taken if it arrives after the rollback', ['byHand', 'concurrency'], async (open) => {
      const [one, other] = [await open(), await open()]
      const [gid, id] = [newGid(), newId()]
      const late = await begin(one, gid)
      await late.database.insertMany('item', [item(id, 1)])
      await retry(() => other.rollbackPrepared(gid))
      assert.equal(await codeOf(late.prepare()), 'gid-taken')
      await late.abort()
      assert.deepEqual(await one.prepared(gid), [])
      assert.equal(await amountOf(one, id), null)
      assert.equal(await other.marker(gid), 'aborted')
    })

    guarantee('has one consistent result if many callers finish the branch concurrently', ['byHand'], async (open) => {
      const participants = [await open(), await open(), await open()]
      const [first] = participants as [Participant]
      for (const end of ['commitPrepared', 'rollbackPrepared'] as const) {
        const [gid, id] = [newGid(), newId()]
        await prepareOne(first, gid, id)
        await Promise.all(participants.flatMap((one) => [retry(() => one[end](gid)), retry(() => one[end](gid))]))
        assert.equal(await amountOf(first, id), end === 'commitPrepared' ? 1 : null)
        assert.equal(await first.marker(gid), end === 'commitPrepared' ? 'committed' : 'aborted')
      }
    })

    guarantee('lists the branch under its own prefix only', ['byHand'], async (open) => {
      const one = await open()
      const [mine, others] = [newGid(), `other_${newGid()}`]
      await prepareOne(one, mine, newId())
      await prepareOne(one, others, newId())
      assert.deepEqual(
        (await one.prepared('t_')).map(({ gid }) => gid),
        [mine],
      )
      assert.deepEqual(
        (await one.prepared('other_t_')).map(({ gid }) => gid),
        [others],
      )
      assert.deepEqual(await one.prepared('none_'), [])
      const [listed] = await one.prepared(mine)
      if (listed?.preparedAt !== null && listed?.preparedAt !== undefined)
        assert.ok(Math.abs(listed.preparedAt - Date.now()) < 600_000, String(listed.preparedAt))
      for (const gid of [mine, others]) await retry(() => one.rollbackPrepared(gid))
    })

    guarantee('keeps the branches of two participants of one database apart', ['byHand', 'concurrency'], async (open) => {
      const [left, right] = [await open({ name: 'left' }), await open({ name: 'right' })]
      const [gid, leftId, rightId] = [newGid(), newId(), newId()]
      await prepareOne(left, gid, leftId)
      await prepareOne(right, gid, rightId)
      assert.equal((await left.prepared(gid)).length, 1)
      assert.equal((await right.prepared(gid)).length, 1)
      await retry(() => left.commitPrepared(gid))
      assert.equal(await right.marker(gid), null)
      await retry(() => right.commitPrepared(gid))
      assert.deepEqual([await amountOf(left, leftId), await amountOf(left, rightId)], [1, 1])
      await left.forget([gid])
      assert.deepEqual([await left.marker(gid), await right.marker(gid)], [null, 'committed'])
      // One participant has prepared its branch of this transaction, and the other participant has not.
      const half = newGid()
      await prepareOne(right, half, newId())
      assert.equal(await codeOf(left.rollbackPrepared(half)), 'nothing')
      assert.equal((await right.prepared(half)).length, 1)
      await retry(() => right.rollbackPrepared(half))
    })

    guarantee('reports a branch that an operator rolled back although the decision was to commit', ['byHand'], async (open) => {
      const one = await open()
      const [gid, id] = [newGid(), newId()]
      await prepareOne(one, gid, id)
      await harness.byHand?.('aborted', gid, one.name)
      assert.equal(await codeOf(retry(() => one.commitPrepared(gid))), 'transaction-heuristic')
      assert.equal(await amountOf(one, id), null)
    })

    guarantee('reports a branch that an operator committed although the decision was to abort', ['byHand'], async (open) => {
      const one = await open()
      const [gid, id] = [newGid(), newId()]
      await prepareOne(one, gid, id)
      await harness.byHand?.('committed', gid, one.name)
      assert.equal(await codeOf(retry(() => one.rollbackPrepared(gid))), 'transaction-heuristic')
      assert.equal(await amountOf(one, id), 1)
      assert.equal(await one.marker(gid), 'committed')
    })

    guarantee('accepts a branch that an operator finished in line with the decision', ['byHand'], async (open) => {
      const one = await open()
      for (const end of ['committed', 'aborted'] as const) {
        const gid = newGid()
        await prepareOne(one, gid, newId())
        await harness.byHand?.(end, gid, one.name)
        await retry(() => (end === 'committed' ? one.commitPrepared(gid) : one.rollbackPrepared(gid)))
        assert.equal(await one.marker(gid), end)
      }
    })

    guarantee(
      'reports promptly that the server is unavailable, and finishes the branch when the server is back',
      ['byHand', 'proxy'],
      async (open) => {
        const one = await open({ proxied: true })
        const [gid, id] = [newGid(), newId()]
        await prepareOne(one, gid, id)
        harness.proxy?.().cut()
        const error = await errorOf(one.commitPrepared(gid))
        assert.equal(error.retryable, true, error.message)
        harness.proxy?.().heal()
        await retry(() => one.commitPrepared(gid))
        assert.equal(await amountOf(one, id), 1)
      },
    )
  })

  describe(`the participant ${engine}: a commit interrupted by a failure`, () => {
    guarantee('is settled as committed if only its response was lost', ['proxy'], async (open) => {
      const [one, other] = [await open({ proxied: true }), await open()]
      const [gid, id] = [newGid(), newId()]
      const branch = await begin(one, gid)
      await branch.database.insertMany('item', [item(id, 1)])
      harness.proxy?.().hold('down')
      const lost = codeOf(branch.commit())
      await eventually(async () => (await other.marker(gid)) === 'committed')
      harness.proxy?.().drop()
      assert.equal(await lost, 'transaction-unknown')
      harness.proxy?.().heal()
      assert.equal(await retry(() => one.settle(gid)), 'committed')
      assert.equal(await amountOf(other, id), 1)
    })

    guarantee('is settled as aborted if it never arrived, and stays aborted', ['proxy'], async (open) => {
      const [one, other] = [await open({ proxied: true }), await open()]
      const [gid, id] = [newGid(), newId()]
      const branch = await begin(one, gid)
      await branch.database.insertMany('item', [item(id, 1)])
      harness.proxy?.().hold('up')
      const lost = codeOf(branch.commit())
      await yieldTurns(5)
      harness.proxy?.().drop()
      assert.equal(await lost, 'transaction-unknown')
      harness.proxy?.().heal()
      assert.equal(await retry(() => one.settle(gid)), 'aborted')
      assert.equal(await retry(() => other.settle(gid)), 'aborted')
      assert.equal(await amountOf(other, id), null)
      assert.equal(await other.marker(gid), 'aborted')
    })

    guarantee('ends in bounded time if the network drops its packets', ['proxy'], async (open) => {
      const one = await open({ proxied: true })
      const branch = await beginWithShortTimeout(one, ({ database }) => database.insertMany('item', [item(newId(), 1)]))
      harness.proxy?.().hold()
      assert.equal(await codeOf(branch.commit()), 'transaction-unknown')
      harness.proxy?.().heal()
    })

    guarantee('is refused if it arrives after another participant has settled the branch as aborted', ['concurrency'], async (open) => {
      const [one, other] = [await open(), await open()]
      const [gid, id] = [newGid(), newId()]
      const late = await begin(one, gid)
      await late.database.insertMany('item', [item(id, 1)])
      assert.equal(await retry(() => other.settle(gid)), 'aborted')
      assert.equal(await codeOf(late.commit()), 'gid-taken')
      await late.abort()
      assert.equal(await amountOf(one, id), null)
      assert.equal(await other.marker(gid), 'aborted')
    })

    guarantee('is reported as committed every time once it has committed', [], async (open) => {
      const one = await open()
      const gid = newGid()
      await commitOne(one, gid, newId())
      assert.equal(await one.settle(gid), 'committed')
      assert.equal(await one.settle(gid), 'committed')
      assert.equal(await one.marker(newGid()), null)
    })

    guarantee('is known to have changed nothing if the connection broke before the commit', ['proxy'], async (open) => {
      const one = await open({ proxied: true })
      const [gid, id] = [newGid(), newId()]
      const branch = await begin(one, gid)
      await branch.database.insertMany('item', [item(id, 1)])
      harness.proxy?.().drop()
      assert.equal(await codeOf(branch.database.selectIn('item', 'id', [id])), 'engine-unavailable')
      assert.notEqual(await codeOf(branch.commit()), 'nothing')
      await branch.abort()
      assert.equal(await retry(() => one.settle(gid)), 'aborted')
    })

    guarantee('ends in bounded time if the network drops the packets of a statement', ['proxy'], async (open) => {
      const one = await open({ proxied: true })
      const branch = await beginWithShortTimeout(one, ({ database }) => database.selectIn('item', 'id', ['x']))
      harness.proxy?.().hold()
      assert.equal(await codeOf(branch.database.selectIn('item', 'id', ['x'])), 'engine-timeout')
      await branch.abort()
      harness.proxy?.().heal()
    })
  })

  describe(`the participant ${engine}: decisions`, () => {
    const decided = (gid: string, overrides: Partial<Decision> = {}): Decision => ({
      gid,
      verdict: 'commit',
      participants: ['left', 'right'],
      decidedAt: 1_700_000_000_000,
      ...overrides,
    })

    guarantee('are recorded only together with the commit of home', [], async (open) => {
      const one = await open()
      if (!one.canDecide) return
      const [gid, id, none] = [newGid(), newId(), newGid()]
      assert.equal(await one.decision(gid), null)
      const branch = await begin(one, gid)
      await branch.database.insertMany('item', [item(id, 1)])
      await branch.commit(decided(gid))
      assert.deepEqual({ ...(await one.decision(gid)) }, decided(gid))
      const dropped = await begin(one, none)
      await dropped.abort()
      assert.equal(await one.decision(none), null)
      await one.forget([gid])
    })

    guarantee('are recorded once, and later callers get the first decision', [], async (open) => {
      const [one, other] = [await open(), await open()]
      if (!one.canDecide) return
      const [gid, id] = [newGid(), newId()]
      const aborted = await one.decideAbort(gid, ['right'])
      assert.equal(aborted.verdict, 'abort')
      assert.deepEqual(aborted.participants, ['right'])
      const late = await begin(other, gid)
      await late.database.insertMany('item', [item(id, 1)])
      assert.equal(await codeOf(late.commit(decided(gid))), 'gid-taken')
      await late.abort()
      assert.equal(await amountOf(one, id), null)
      assert.equal((await one.decision(gid))?.verdict, 'abort')

      const second = newGid()
      const branch = await begin(one, second)
      await branch.commit(decided(second))
      assert.deepEqual({ ...(await other.decideAbort(second, [])) }, decided(second))
      await one.forget([gid, second])
    })

    guarantee('have one winner when commit and abort race', [], async (open) => {
      const [one, other] = [await open(), await open()]
      if (!one.canDecide) return
      for (let round = 0; round < 20; round++) {
        const [gid, id] = [newGid(), newId()]
        const branch = await begin(one, gid)
        await branch.database.insertMany('item', [item(id, 1)])
        const [commit, abort, again] = await Promise.all([
          codeOf(branch.commit(decided(gid))),
          retry(() => other.decideAbort(gid, ['left'])),
          retry(() => one.decideAbort(gid, ['left'])),
        ])
        await branch.abort()
        const { verdict } = (await one.decision(gid)) ?? { verdict: null }
        assert.equal(abort.verdict, verdict)
        assert.equal(again.verdict, verdict)
        assert.equal(commit, verdict === 'commit' ? 'nothing' : 'gid-taken')
        assert.equal(await amountOf(one, id), verdict === 'commit' ? 1 : null)
        await one.forget([gid])
      }
    })

    guarantee('are listed by prefix, oldest first and up to a limit, and are deleted with their markers', [], async (open) => {
      const one = await open()
      if (!one.canDecide) return
      const prefix = `${newGid()}_`
      const gids = ['c', 'a', 'b'].map((name) => prefix + name)
      for (const [at, gid] of gids.entries()) {
        const branch = await begin(one, gid)
        await branch.commit(decided(gid, { decidedAt: 1_700_000_000_000 + at }))
      }
      const listed = async (limit: number): Promise<string[]> => (await one.decisions(prefix, limit)).map(({ gid }) => gid)
      assert.deepEqual(await listed(10), gids)
      assert.deepEqual(await listed(2), gids.slice(0, 2))
      assert.deepEqual(await one.decisions(`${prefix}x`, 10), [])
      assert.deepEqual(
        (await one.decisions(`${prefix}a`, 10)).map(({ gid }) => gid),
        [`${prefix}a`],
      )
      await one.forget(gids.slice(0, 2))
      assert.deepEqual(await listed(10), gids.slice(2))
      assert.equal(await one.marker(gids[0] as string), null)
      assert.equal(await one.marker(gids[2] as string), 'committed')
      await one.forget(gids)
      await one.forget([])
      assert.deepEqual(await listed(10), [])
    })

    guarantee('survive kill -9 of the server', ['restart'], async (open) => {
      const one = await open()
      if (!one.canDecide) return
      const [gid, abort] = [newGid(), newGid()]
      const branch = await begin(one, gid)
      await branch.commit(decided(gid))
      await one.decideAbort(abort, ['left'])
      await harness.restart?.('kill -9')
      assert.equal((await retry(() => one.decision(gid)))?.verdict, 'commit')
      assert.equal((await one.decision(abort))?.verdict, 'abort')
      await one.forget([gid, abort])
    })
  })

  describe(`the participant ${engine}: epochs`, () => {
    const owned = (epoch: number, partition = 0, deployment = `d${run}${nameCounter}`): PartitionEpoch => ({ deployment, partition, epoch })

    guarantee('allow writes with the current or a higher epoch, and never with a lower epoch', [], async (open) => {
      const one = await open()
      const deployment = newGid()
      for (const epoch of [5, 5, 7]) {
        const branch = await begin(one, newGid(), { epochs: [owned(epoch, 1, deployment)] })
        await branch.commit()
      }
      assert.equal(await codeOf(begin(one, newGid(), { epochs: [owned(6, 1, deployment)] })), 'epoch-outdated')
      const elsewhere = await begin(one, newGid(), { epochs: [owned(1, 2, deployment), owned(1, 1, newGid())] })
      await elsewhere.commit()
    })

    guarantee('refuse a branch if one of its epochs is too low, and then all stay unchanged', [], async (open) => {
      const one = await open()
      const deployment = newGid()
      await one.raiseEpochs([owned(9, 2, deployment)])
      assert.equal(
        await codeOf(begin(one, newGid(), { epochs: [1, 2, 3].map((partition) => owned(8, partition, deployment)) })),
        'epoch-outdated',
      )
      const below = await begin(one, newGid(), { epochs: [owned(1, 1, deployment), owned(1, 3, deployment)] })
      await below.commit()
    })

    guarantee('can be raised by any participant, and never decrease', [], async (open) => {
      const [one, other] = [await open(), await open()]
      const deployment = newGid()
      await one.raiseEpochs([owned(4, 0, deployment), owned(4, 1, deployment)])
      await other.raiseEpochs([owned(4, 0, deployment)])
      assert.equal(await codeOf(other.raiseEpochs([owned(5, 0, deployment), owned(3, 1, deployment)])), 'epoch-outdated')
      assert.equal(await codeOf(begin(other, newGid(), { epochs: [owned(3, 0, deployment)] })), 'epoch-outdated')
      const branch = await begin(other, newGid(), { epochs: [owned(4, 0, deployment), owned(4, 1, deployment)] })
      await branch.commit()
      await one.raiseEpochs([])
    })

    guarantee(
      'refuse an older owner that assumes all other owners are dead, and leave the branch of the live owner intact',
      ['concurrency'],
      async (open) => {
        const [living, copy] = [await open(), await open()]
        const deployment = newGid()
        const id = newId()
        await living.raiseEpochs([owned(7, 0, deployment)], true)
        const branch = await begin(living, newGid(), { epochs: [owned(7, 0, deployment)] })
        await branch.database.insertMany('item', [item(id, 1)])
        assert.equal(await codeOf(copy.raiseEpochs([owned(3, 0, deployment)], true)), 'epoch-outdated')
        await branch.commit()
        assert.equal(await amountOf(copy, id), 1)
      },
    )

    guarantee('are raised only after a branch that holds them has ended', [], async (open) => {
      const [one, other] = [await open(), await open()]
      const deployment = newGid()
      const id = newId()
      await one.raiseEpochs([owned(1, 0, deployment)])
      const branch = await begin(one, newGid(), { epochs: [owned(1, 0, deployment)] })
      await branch.database.insertMany('item', [item(id, 1)])
      const raising = retry(() => other.raiseEpochs([owned(2, 0, deployment)]))
      // The current owner can keep writing while the newer owner waits to raise the epoch.
      for (let n = 0; n < 5; n++) await branch.database.addMany('item', 'id', [{ id, n: 1 }])
      assert.equal(await isStillPending(raising), true)
      await branch.commit()
      await raising
      assert.equal(await amountOf(other, id), 6)
      assert.equal(await codeOf(begin(one, newGid(), { epochs: [owned(1, 0, deployment)] })), 'epoch-outdated')
    })

    guarantee('of two participants of one database do not make their branches wait for each other', ['concurrency'], async (open) => {
      const epochs = [owned(1, 0, newGid())]
      const participants = [await open({ name: 'left' }), await open({ name: 'right' })]
      for (const one of participants) await one.raiseEpochs(epochs)
      const branches: Branch[] = []
      for (const one of participants) branches.push(await begin(one, newGid(), { epochs }))
      for (const branch of branches) await branch.commit()
    })

    guarantee('are held by a prepared branch until it ends', ['byHand', 'concurrency'], async (open) => {
      const [one, other] = [await open(), await open()]
      const deployment = newGid()
      const gid = newGid()
      const branch = await begin(one, gid, { epochs: [owned(1, 0, deployment)] })
      await branch.database.insertMany('item', [item(newId(), 1)])
      await branch.prepare()
      const raising = retry(() => other.raiseEpochs([owned(2, 0, deployment)]))
      assert.equal(await isStillPending(raising), true)
      await retry(() => other.commitPrepared(gid))
      await raising
    })
  })

  databaseConformance(runner, engine, (name, test) =>
    guarantee(name, [], async (open) => {
      await harness.empty()
      const participant = await open()
      await test({ reader: participant.reader, begin: () => begin(participant, newGid()) })
    }),
  )
}

const item = (id: string, n: number) => ({ id, n, note: null })

function begin(participant: Participant, gid: string, overrides: Partial<BranchStart> = {}): Promise<Branch> {
  return participant.begin({ gid, statementTimeoutMs, ...overrides })
}

/**
 * Returns an open branch that has a short statement timeout, and in which `run` has succeeded. If `run` times out on a
 * slow machine, the function retries with a new branch.
 */
function beginWithShortTimeout(participant: Participant, run: (branch: Branch) => Promise<unknown>): Promise<Branch> {
  return retry(async () => {
    const branch = await begin(participant, newGid(), { statementTimeoutMs: 300 })
    try {
      await run(branch)
      return branch
    } catch (error) {
      await branch.abort()
      throw error
    }
  })
}

async function commitOne(participant: Participant, gid: string, id: string): Promise<void> {
  const branch = await begin(participant, gid)
  await branch.database.insertMany('item', [item(id, 1)])
  await branch.commit()
  if ((await amountOf(participant, id)) === null) throw new Error('The commit cannot be seen.')
  await branch.abort()
}

async function prepareOne(participant: Participant, gid: string, id: string): Promise<Branch> {
  const branch = await begin(participant, gid)
  await branch.database.insertMany('item', [item(id, 1)])
  await branch.prepare()
  return branch
}

async function amountOf(participant: Participant, id: string): Promise<number | null> {
  const [row] = await participant.reader.selectIn('item', 'id', [id])
  return row === undefined ? null : Number(row['n'])
}

async function errorOf(running: Promise<unknown>): Promise<HeadraceError> {
  try {
    await running
  } catch (error) {
    if (HeadraceError.is(error)) return error
    throw error
  }
  throw new Error('It did not fail.')
}

/** Retries `call` while it fails with a retryable error, as recovery does, for at most `forMs` milliseconds. */
export async function retry<T>(call: () => Promise<T>, forMs = maxElapsedMs): Promise<T> {
  const started = performance.now()
  for (;;) {
    try {
      return await call()
    } catch (error) {
      if (!HeadraceError.is(error) || !error.retryable || performance.now() - started > forMs) throw error
      await new Promise((resolve) => setTimeout(resolve, 20))
    }
  }
}

/**
 * Runs `run` in a branch and commits the branch. Retries in a new branch after a retryable error, such as the conflict
 * that an altered table causes.
 */
function commitWithRetry(participant: Participant, run: (branch: Branch) => Promise<unknown>): Promise<void> {
  return retry(async () => {
    const branch = await begin(participant, newGid())
    try {
      await run(branch)
      await branch.commit()
    } finally {
      await branch.abort()
    }
  })
}

async function eventually(holds: () => Promise<boolean>): Promise<void> {
  const started = performance.now()
  while (!(await holds())) {
    if (performance.now() - started > maxElapsedMs) throw new Error(`It did not become true within ${maxElapsedMs} ms.`)
    await new Promise((resolve) => setTimeout(resolve, 5))
  }
}

/** Returns true if the promise is still pending after 400 ms. An operation that is not blocked would finish much sooner. */
async function isStillPending(running: Promise<unknown>): Promise<boolean> {
  const waiting = Symbol('waiting')
  const timer = new Promise((resolve) => setTimeout(() => resolve(waiting), 400))
  return (await Promise.race([running, timer])) === waiting
}

/** Waits for `count` turns of the event loop, so that data that is ready to be sent is written to the socket. */
async function yieldTurns(count: number): Promise<void> {
  for (let turn = 0; turn < count; turn++) await new Promise((resolve) => setImmediate(resolve))
}

/**
 * Sends a query without awaiting it, as faulty app code might. Returns false if the client has no asynchronous `query`
 * method, like the SQLite client, whose calls throw synchronously.
 */
function sendUnawaited(client: unknown): boolean {
  const { query } = client as { query?: (text: string) => unknown }
  query?.('select 1')
  return query !== undefined
}
