/**
 * The test suite that the fence of every database must pass. The fence refuses a write that carries an outdated fencing
 * token, and does so inside the write's own transaction.
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { HeadraceError } from '../../../src/std/errors/errors.ts'
import { FencedError, type Fenceable } from '../../../src/components/lock/contract.ts'
import { createRandom } from '../../../src/std/random.ts'
import { testSeed as seed } from '../random-seed.ts'
import type { TestRunner } from './lock-conformance.ts'

/** Reads and writes named integer registers inside a transaction that has passed the fencing token check. */
export interface FencedRegisters {
  read(name: string): Promise<number>
  write(name: string, value: number): Promise<void>
  /**
   * Returns the connection to its pool, as a caller would do with a connection that it had acquired itself. Undefined
   * if the database has no pool.
   */
  release?(): void
}

/**
 * One step of a caller that ignores all errors. The step is a write, a failing statement (`fail`), a statement that
 * makes the database roll back the whole transaction (`undo`), or a COMMIT (`commit`).
 */
type UncheckedStep = { readonly write: string; readonly value: number } | 'fail' | 'undo' | 'commit'

export interface FenceHarness {
  /** Runs `run` on a dedicated connection, in a transaction that starts with the fencing token check. */
  fenced<T>(lease: Fenceable, run: (registers: FencedRegisters) => Promise<T>): Promise<T>
  /** Reads a register outside any transaction. */
  read(name: string): Promise<number>
  /** Calls `run` while the fence's table is missing, and restores the table afterwards. */
  withoutTable(run: () => Promise<void>): Promise<void>
  /** Runs the fencing token check on a connection that has no open transaction. */
  outsideTransaction: (lease: Fenceable) => Promise<void>
  /** Runs the steps inside the database's fenced transaction helper, such as `postgresFenced`, and ignores the error of each step. */
  runIgnoringErrors(lease: Fenceable, steps: readonly UncheckedStep[]): Promise<void>
  /**
   * True if statements write nothing once the transaction has ended. False for a database in which each later statement
   * commits by itself.
   */
  readonly holdsAfterEnd: boolean
  /** The details that a test needs to drop the response to a commit. Null if the database has no network connection. */
  readonly remote: {
    readonly url: () => string
    /** The SQL statement that commits the transaction. */
    readonly commit: string
    /** The bytes of the error that a connection pooler sends when it has lost its connection to the server. */
    readonly lost: Buffer
    fencedThrough(url: string, lease: Fenceable, run: (registers: FencedRegisters) => Promise<void>): Promise<void>
  } | null
  /** True if the database can run several transactions concurrently. */
  readonly concurrent: boolean
}

/** Creates a fake lease with the given fencing tokens. */
export const withTokens = (...tokens: readonly (readonly [key: string, token: number])[]): Fenceable => ({ tokens: new Map(tokens) })

/**
 * Starts a proxy that simulates losing the server right after the server has executed `statement`. The proxy sends
 * `reply` instead of the server's response, and then closes the connection.
 */
async function replyDroppingProxy(target: number, statement: string, reply: Buffer): Promise<{ readonly port: number; close(): void }> {
  const server = createServer((client) => {
    const remote = connect(target, '127.0.0.1')
    let isDropping = false
    client.on('data', (chunk) => {
      isDropping ||= chunk.includes(statement)
      remote.write(chunk)
    })
    remote.on('data', (chunk) => {
      if (isDropping) client.end(reply)
      else client.write(chunk)
    })
    client.on('close', () => remote.destroy())
    client.on('error', () => {})
    remote.on('error', () => client.destroy())
  })
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  return { port: (server.address() as AddressInfo).port, close: () => void server.close() }
}

let names = 0
const newName = (): string => `fence:${process.pid}:${Date.now().toString(36)}:${names++}`

const fencedBy = (key: string, token: number, highest: number) => (error: unknown) =>
  error instanceof FencedError &&
  HeadraceError.is(error) &&
  error.code === 'fenced' &&
  error.key === key &&
  error.token === token &&
  error.highest === highest

export function fenceConformance({ describe, it }: TestRunner, name: string, harness: FenceHarness): void {
  describe(`the fence of ${name}`, () => {
    it('accepts writes with an equal or higher token, and refuses an older token without writing anything', async () => {
      const key = newName()
      const write = (token: number, value: number): Promise<void> =>
        harness.fenced(withTokens([key, token]), (registers) => registers.write(key, value))
      await write(1_700_000_000_000_005, 1)
      await write(1_700_000_000_000_005, 2)
      await write(1_700_000_000_000_009, 3)
      await assert.rejects(write(1_700_000_000_000_008, 4), fencedBy(key, 1_700_000_000_000_008, 1_700_000_000_000_009))
      assert.equal(await harness.read(key), 3)
      await write(1_700_000_000_000_010, 5)
      assert.equal(await harness.read(key), 5)
    })

    it('does not store the token of a transaction that was rolled back', async () => {
      const key = newName()
      await assert.rejects(
        harness.fenced(withTokens([key, 9]), async (registers) => {
          await registers.write(key, 9)
          throw new Error('changed my mind')
        }),
        /changed my mind/,
      )
      await harness.fenced(withTokens([key, 5]), (registers) => registers.write(key, 5))
      assert.equal(await harness.read(key), 5)
    })

    it('distinguishes keys that differ only in case, accents, Unicode normalization or a trailing space', async () => {
      const base = newName()
      for (const [index, key] of [
        base,
        `${base}A`,
        `${base}a`,
        `${base} `,
        `${base}\u00e9`,
        `${base}e\u0301`,
        `${base}e`,
        `${base}'";--`,
      ].entries()) {
        await harness.fenced(withTokens([key, 100 - index]), (registers) => registers.write(base, index))
      }
    })

    it('refuses the transaction if the token of any key is too old, and raises the token of no key', async () => {
      const [a, b] = [newName(), newName()]
      await harness.fenced(withTokens([b, 7]), (registers) => registers.write(b, 7))
      await assert.rejects(
        harness.fenced(withTokens([a, 9], [b, 6]), (registers) => registers.write(a, 9)),
        fencedBy(b, 6, 7),
      )
      await harness.fenced(withTokens([a, 2], [b, 7]), (registers) => registers.write(a, 2))
      assert.equal(await harness.read(a), 2)
    })

    it('names the statement to run if its table is missing', async () => {
      await harness.withoutTable(async () => {
        await assert.rejects(
          harness.fenced(withTokens([newName(), 1]), async () => {}),
          /headrace_fence is missing: run \w+FenceSql/,
        )
      })
    })

    it('reports a commit only if all successful writes are stored, even if the caller caught a failed statement', async () => {
      const [a, b] = [newName(), newName()]
      const code = await harness.runIgnoringErrors(withTokens([a, 1]), [{ write: a, value: 1 }, 'fail', { write: b, value: 1 }]).then(
        () => null,
        (error: unknown) => (HeadraceError.is(error) ? error.code : String(error)),
      )
      assert.ok(code === null || code === 'sql-failed', String(code))
      const written = code === null ? 1 : 0
      assert.deepEqual([await harness.read(a), await harness.read(b)], [written, written])
      await harness.runIgnoringErrors(withTokens([a, 1]), [{ write: a, value: 2 }])
      assert.equal(await harness.read(a), 2)
    })

    it('does not report a commit if the database rolled back the transaction and the caller caught the error', async () => {
      const [a, b] = [newName(), newName()]
      await assert.rejects(
        harness.runIgnoringErrors(withTokens([a, 1]), [{ write: a, value: 1 }, 'undo', { write: b, value: 1 }]),
        (error) => HeadraceError.is(error) && !error.retryable && /rolled (it )?back/.test(error.message),
      )
      assert.equal(await harness.read(a), 0)
      if (harness.holdsAfterEnd) assert.equal(await harness.read(b), 0)
      await harness.runIgnoringErrors(withTokens([a, 1]), [{ write: a, value: 2 }])
      assert.equal(await harness.read(a), 2)
    })

    it('does not report a commit if the caller ended the transaction itself and then continued', async () => {
      const [a, b] = [newName(), newName()]
      await assert.rejects(
        harness.runIgnoringErrors(withTokens([a, 1]), [{ write: a, value: 1 }, 'commit', { write: b, value: 1 }]),
        (error) => HeadraceError.is(error) && error.code === 'transaction-closed',
      )
      assert.equal(await harness.read(a), 1)
      if (harness.holdsAfterEnd) assert.equal(await harness.read(b), 0)
      await harness.runIgnoringErrors(withTokens([a, 1]), [{ write: a, value: 2 }])
      assert.equal(await harness.read(a), 2)
    })

    const { remote } = harness
    if (remote !== null) {
      for (const [failure, reply] of [
        ['is cut', Buffer.alloc(0)],
        ['ends with an error of a pooler', remote.lost],
      ] as const) {
        it(`reports an unknown result if the connection ${failure} during the commit`, async () => {
          const key = newName()
          const url = new URL(remote.url())
          const proxy = await replyDroppingProxy(Number(url.port), remote.commit, reply)
          url.port = String(proxy.port)
          try {
            await assert.rejects(
              remote.fencedThrough(url.href, withTokens([key, 1]), (registers) => registers.write(key, 1)),
              (error) => HeadraceError.is(error) && error.code === 'transaction-unknown',
            )
          } finally {
            proxy.close()
          }
          assert.equal(await harness.read(key), 1)
        })
      }
    }

    it('refuses to run outside a transaction, where it would protect nothing', async () => {
      await assert.rejects(harness.outsideTransaction(withTokens([newName(), 1])), /must run inside a transaction/)
    })

    if (harness.concurrent) {
      for (const ending of ['fails', 'returns']) {
        it(`does not execute a write that the caller sends after its callback ${ending}`, async () => {
          const [before, after] = [newName(), newName()]
          const ended = Promise.withResolvers<void>()
          let straggler = Promise.resolve()
          const fenced = harness.fenced(withTokens([before, 1]), async (registers) => {
            await registers.write(before, 1)
            straggler = ended.promise.then(() => registers.write(after, 1))
            straggler.catch(() => {})
            if (ending === 'fails') throw new Error('one of two failed')
          })
          if (ending === 'fails') await assert.rejects(fenced, /one of two failed/)
          else await fenced
          ended.resolve()
          await assert.rejects(straggler, (error) => HeadraceError.is(error) && error.code === 'transaction-closed')
          assert.deepEqual([await harness.read(before), await harness.read(after)], [ending === 'fails' ? 0 : 1, 0])
        })
      }

      it('keeps its connection if the caller releases it, so that no other transaction can use the connection', async () => {
        const [ours, theirs] = [newName(), newName()]
        const fenced = harness.fenced(withTokens([ours, 1]), async (registers) => {
          await registers.write(ours, 1)
          registers.release?.()
          await harness.fenced(withTokens([theirs, 1]), (others) => others.write(theirs, 1))
          throw new Error('changed my mind')
        })
        await assert.rejects(fenced, /changed my mind/)
        assert.deepEqual([await harness.read(ours), await harness.read(theirs)], [0, 1])
        await harness.fenced(withTokens([ours, 1]), async (registers) => {
          await registers.write(ours, 2)
          registers.release?.()
        })
        assert.equal(await harness.read(ours), 2)
      })

      it('blocks a newer token until an older transaction has ended, so that the newer transaction sees its writes', async () => {
        const key = newName()
        const order: string[] = []
        let passed!: () => void
        let finish!: () => void
        const hasPassed = new Promise<void>((resolve) => {
          passed = resolve
        })
        const mayFinish = new Promise<void>((resolve) => {
          finish = resolve
        })
        const older = harness.fenced(withTokens([key, 1]), async (registers) => {
          passed()
          await mayFinish
          await registers.write(key, 41)
          order.push('older writes')
        })
        await hasPassed
        const newer = harness.fenced(withTokens([key, 2]), async (registers) => {
          order.push('newer passes')
          return registers.read(key)
        })
        // Give the newer transaction time to reach the fencing token check. Whether it gets there now or later, it must not pass
        // before the older transaction has ended.
        await new Promise((resolve) => setTimeout(resolve, 50))
        finish()
        await older
        assert.equal(await newer, 41)
        assert.deepEqual(order, ['older writes', 'newer passes'])
      })

      it("handles many concurrent first writes to a key without a deadlock, and ends with the highest token's write", async () => {
        const random = createRandom(seed)
        const key = newName()
        const tokens = random.shuffle(Array.from({ length: 24 }, (_, index) => index + 1))
        let last = 0
        const results = await Promise.allSettled(
          tokens.map((token) =>
            harness.fenced(withTokens([key, token]), async (registers) => {
              assert.ok(token > last, `token ${token} came after ${last}`)
              last = token
              await registers.write(key, token)
            }),
          ),
        )
        for (const result of results)
          assert.ok(
            result.status === 'fulfilled' || result.reason instanceof FencedError,
            `HEADRACE_SEED=${seed}: ${result.status === 'rejected' ? String(result.reason) : ''}`,
          )
        assert.equal(await harness.read(key), 24)
      })
    }
  })
}
