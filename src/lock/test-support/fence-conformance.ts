/**
 * What the fence of every database promises, as tests: a write under an old
 * token is refused in its own transaction.
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { HeadraceError } from '../../std/errors/errors.ts'
import { FencedError, type Fenceable } from '../contract.ts'
import { deferred } from '../../std/async/deferred.ts'
import { createRandom } from '../../std/random.ts'
import { testSeed as seed } from '../../testing/seed.ts'
import type { TestRunner } from '../../testing/lock-conformance.ts'

/** A transaction that has passed the fence: one register per name. */
export interface FencedRegisters {
  read(name: string): Promise<number>
  write(name: string, value: number): Promise<void>
  /** Gives the connection back, as one does with a connection of one's own. Left out: there is no pool. */
  release?(): void
}

/**
 * What a caller does who goes on whatever fails: a write, a statement that fails,
 * one after which the database has undone the whole transaction, or a COMMIT.
 */
type UncheckedStep = { readonly write: string; readonly value: number } | 'fail' | 'undo' | 'commit'

export interface FenceHarness {
  /** Runs a transaction that begins with the fence, on a connection of its own. */
  fenced<T>(lease: Fenceable, run: (registers: FencedRegisters) => Promise<T>): Promise<T>
  /** The registers, outside of any transaction. */
  read(name: string): Promise<number>
  /** The fence without its table; restored afterwards. */
  withoutTable(run: () => Promise<void>): Promise<void>
  /** The fence on a connection that is in no transaction. */
  outsideTransaction: (lease: Fenceable) => Promise<void>
  /** Runs the steps in the function of the fence that commits, and catches what each of them throws. */
  runIgnoringErrors(lease: Fenceable, steps: readonly UncheckedStep[]): Promise<void>
  /** Whether nothing is written once the transaction has ended: not where each further statement commits alone. */
  readonly holdsAfterEnd: boolean
  /** How to lose the answer to a commit; null where there is no connection. */
  readonly remote: {
    readonly url: () => string
    /** The statement that commits. */
    readonly commit: string
    /** How a pooler says that it has lost the server. */
    readonly lost: Buffer
    fencedThrough(url: string, lease: Fenceable, run: (registers: FencedRegisters) => Promise<void>): Promise<void>
  } | null
  /** False where transactions run one at a time anyway. */
  readonly concurrent: boolean
}

/** A lease by hand. */
export const withTokens = (...tokens: readonly (readonly [key: string, token: number])[]): Fenceable => ({ tokens: new Map(tokens) })

/** A proxy that loses the server once it has answered `statement`: clients get `reply` instead, and the end. */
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
    it('lets the same and higher tokens write, and refuses an older one, which writes nothing', async () => {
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

    it('keeps nothing of a token whose transaction was rolled back', async () => {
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

    it('keeps keys apart that differ in case, accent, normal form or a space at the end', async () => {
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

    it('refuses all when one of several keys is old, and raises none of them', async () => {
      const [a, b] = [newName(), newName()]
      await harness.fenced(withTokens([b, 7]), (registers) => registers.write(b, 7))
      await assert.rejects(
        harness.fenced(withTokens([a, 9], [b, 6]), (registers) => registers.write(a, 9)),
        fencedBy(b, 6, 7),
      )
      await harness.fenced(withTokens([a, 2], [b, 7]), (registers) => registers.write(a, 2))
      assert.equal(await harness.read(a), 2)
    })

    it('says which statement to run when its table is missing', async () => {
      await harness.withoutTable(async () => {
        await assert.rejects(
          harness.fenced(withTokens([newName(), 1]), async () => {}),
          /headrace_fence is missing: run \w+FenceSql/,
        )
      })
    })

    it('says that it has committed only when all that succeeded is written, though a caller caught a failure', async () => {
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

    it('does not say that it has committed when the database undid the transaction, though a caller caught that', async () => {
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

    it('does not say that it has committed when a caller ended the transaction itself, and went on', async () => {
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
        it(`says that nobody knows when the connection ${failure} at the commit`, async () => {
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

    it('refuses to work outside of a transaction, where it would hold nothing', async () => {
      await assert.rejects(harness.outsideTransaction(withTokens([newName(), 1])), /must run inside a transaction/)
    })

    if (harness.concurrent) {
      for (const ending of ['fails', 'returns']) {
        it(`writes nothing that a caller sends after its function ${ending}`, async () => {
          const [before, after] = [newName(), newName()]
          const ended = deferred<void>()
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

      it('keeps its connection when a caller gives it back, and lets no other transaction in', async () => {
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

      it('holds a newer token back until an older transaction that passed has ended, so that the newer reads what it wrote', async () => {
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
        // The newer one is at the fence by now, or comes to it later: both must wait.
        await new Promise((resolve) => setTimeout(resolve, 50))
        finish()
        await older
        assert.equal(await newer, 41)
        assert.deepEqual(order, ['older writes', 'newer passes'])
      })

      it('takes many first writers of a key at once without a deadlock, and ends with the highest', async () => {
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
