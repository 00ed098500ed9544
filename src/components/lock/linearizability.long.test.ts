/**
 * Shows that a lock is safe with a fence, and unsafe without a fence. Several processes read and then write a register
 * in a database, in two separate transactions under a lock. The processes are paused at random, and sometimes block for
 * longer than their leases.
 */
import pg from 'pg'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import { repeatCount } from '../../../test/support/tiers.ts'
import { postgresFenceSql } from './postgres/fence.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { type Server, serverMissing, startRedis } from '../../../test/support/dev-servers/servers.ts'
import { createRandom } from '../../std/random.ts'
import { testSeed } from '../../../test/support/random-seed.ts'
import { LockWorker } from '../../../test/support/lock/worker-process.ts'

const missing = serverMissing('redis') ?? serverMissing('postgres')
const ttlMs = 60
const workers = 4
/** How long a worker is paused or blocks its own thread, in milliseconds. This time is longer than the worker's lease. */
const pauseMs = 2 * ttlMs
const roundsWanted = repeatCount({ some: 500, all: 700 })
const longestMs = 240_000

interface Verdict {
  readonly rounds: number
  readonly fenced: number
  readonly stale: number
  /** The number of rows in the write history whose fencing token is lower than the token of an earlier row. */
  readonly backwards: number
  /** The number of rows in the write history that were not computed from the value of the previous row. Each such row is a lost update. */
  readonly overwritten: number
}

describe.skipIf(missing !== null)(`a database register that is protected by a lock${missing === null ? '' : ` (${missing})`}`, () => {
  let redis: Server
  let databaseUrl: string
  let pool: pg.Pool
  beforeAll(async () => {
    ;[redis, databaseUrl] = await Promise.all([startRedis(), newDatabase('postgres')])
    pool = new pg.Pool({ connectionString: databaseUrl })
  })
  afterEach(() => LockWorker.endAll())
  afterAll(async () => {
    await pool.end()
    await redis.stop()
  })

  async function play(
    fault: 'none' | 'no-fence' | 'token-reused',
    enough: (rows: number, overwritten: number) => boolean,
  ): Promise<Verdict> {
    await pool.query(`
      ${postgresFenceSql}; truncate headrace_fence;
      drop table if exists register, history;
      create table register (value bigint not null); insert into register values (0);
      create table history (n bigint generated always as identity, token bigint, based_on bigint, value bigint, writer text)`)
    const random = createRandom(testSeed)
    const players = await Promise.all(
      Array.from({ length: workers }, () =>
        LockWorker.start({ engine: 'redis', options: { url: redis.url, timeoutMs: 20_000 }, databaseUrl }),
      ),
    )
    const ends = players.map(
      (player) =>
        player.call({ do: 'register', key: `register:${fault}`, ttlMs, fault, thinkMs: pauseMs, seed: random.int(2 ** 31) }).reply,
    )
    const deadline = performance.now() + longestMs
    for (;;) {
      const victim = random.pick(players)
      victim.stop()
      await new Promise((resolve) => setTimeout(resolve, pauseMs))
      victim.resume()
      await new Promise((resolve) => setTimeout(resolve, random.between(50, 300)))
      const { rows, overwritten } = await count()
      if (enough(rows, overwritten) || performance.now() > deadline) break
    }
    for (const player of players) player.call({ do: 'end' })
    const seen = await Promise.all(ends)
    for (const end of seen)
      if (end.error !== undefined) throw new Error(`with HEADRACE_SEED=${random.seed}: a worker failed: ${JSON.stringify(end)}`)
    const { rows, overwritten, backwards } = await count()
    const sum = (name: 'fenced' | 'stale'): number => seen.reduce((total, end) => total + (end[name] ?? 0), 0)
    return { rounds: rows, fenced: sum('fenced'), stale: sum('stale'), backwards, overwritten }
  }

  async function count(): Promise<{ rows: number; overwritten: number; backwards: number }> {
    const { rows } = await pool.query(`
      with steps as (select token, based_on, lag(value, 1, 0) over (order by n) as before, max(token) over (order by n rows between unbounded preceding and 1 preceding) as highest from history)
      select count(*)::int as rows, (count(*) filter (where based_on <> before))::int as overwritten, (count(*) filter (where token < highest))::int as backwards from steps`)
    return rows[0] as { rows: number; overwritten: number; backwards: number }
  }

  it(`accepts no stale write in ${roundsWanted} rounds, while its writers are paused and lose their leases`, {
    timeout: 300_000,
  }, async () => {
    const verdict = await play('none', (rows) => rows >= roundsWanted)
    expect(verdict).toMatchObject({ stale: 0, overwritten: 0, backwards: 0 })
    expect(verdict.rounds).toBeGreaterThanOrEqual(roundsWanted)
    // The fence must have refused at least one write. Otherwise this run proves nothing.
    expect(verdict.fenced).toBeGreaterThan(0)
  })

  it('loses updates without the fence, which shows that the lock alone is not safe', { timeout: 300_000 }, async () => {
    expect((await play('no-fence', (_rows, overwritten) => overwritten > 0)).overwritten).toBeGreaterThan(0)
  })

  it('loses updates if tokens are reused, which shows that the fence needs increasing tokens', { timeout: 300_000 }, async () => {
    expect((await play('token-reused', (_rows, overwritten) => overwritten > 0)).overwritten).toBeGreaterThan(0)
  })
})
