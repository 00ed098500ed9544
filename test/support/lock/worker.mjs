/**
 * A process that holds and waits for locks, controlled through lines of JSON. The lock tests kill, pause and resume
 * this process.
 *
 *   in   { n, do: 'acquire', key, ttlMs, waitMs, extend }
 *        { n, do: 'write', lease, value }                   a write fenced by the lease
 *        { n, do: 'register', key, ttlMs, fault, seed }     runs until { do: 'end' }
 *   out  { n, token } or { n, error }                       the response
 *        { n, lost: true, held }                            the lease was lost
 *        { n, rounds, fenced, leasesLost, stale }           the counters of 'register'
 *
 * Output lines are written synchronously, so the parent receives everything that the worker printed before it was
 * killed or paused.
 *
 * This file imports the built package.
 */
import { writeSync } from 'node:fs'
import { createInterface } from 'node:readline'
import pg from 'pg'
import { postgresFenced, postgresLocks } from 'headrace/postgres'
import { redisLocks } from 'headrace/redis'
import { sqliteLocks } from 'headrace/sqlite'
import { createLocks } from 'headrace/lock'
import { createRandom } from '../../../dist/std/random.js'

const { engine, options, databaseUrl } = JSON.parse(process.argv[2])
const factories = { redis: redisLocks, postgres: postgresLocks, sqlite: sqliteLocks }
const locks = createLocks(factories[engine](options))
const pool = databaseUrl === undefined ? null : new pg.Pool({ connectionString: databaseUrl, max: 2 })
const leases = new Map()
let ending = false

const send = (line) => writeSync(1, `${JSON.stringify(line)}\n`)

async function acquire({ n, key, ttlMs, waitMs = 60_000, extend = true }) {
  const lease = await locks.acquire(key, { ttlMs, waitMs, extend })
  leases.set(n, lease)
  lease.signal.addEventListener('abort', () => send({ n, lost: true, held: lease.held }))
  return { token: lease.token }
}

/** The statement that updates the register's value, and records that write in the `history` table. */
const write =
  'with moved as (update register set value = $1 returning value) insert into history (token, based_on, value, writer) select $2, $3, value, $4 from moved'

/**
 * Increments the register under a lock, repeatedly, until the parent process sends `end`. Each round reads the register
 * in one transaction, and writes the next value in a second transaction.
 *
 * The fault `no-fence` skips the fencing token check. The fault `token-reused` passes the same token every time.
 */
async function register({ key, ttlMs, fault, thinkMs, seed }) {
  const random = createRandom(seed)
  const seen = { rounds: 0, fenced: 0, leasesLost: 0, stale: 0 }
  while (!ending) {
    const lease = await locks.acquire(key, { ttlMs, waitMs: 60_000 })
    const tokens = fault === 'token-reused' ? { tokens: new Map([[key, 1]]) } : lease
    const transaction = async (run) => {
      if (fault !== 'no-fence') return postgresFenced(pool, tokens, run)
      return run(pool)
    }
    try {
      const read = await transaction((client) => client.query('select value from register'))
      const basedOn = Number(read.rows[0].value)
      // Occasionally block the thread for longer than the lease. No other code of this process runs meanwhile, so the process
      // does not notice that its lease has expired.
      if (random.chance(0.01)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, thinkMs)
      await transaction(async (client) => {
        const now = await client.query('select value from register')
        if (Number(now.rows[0].value) !== basedOn) seen.stale += 1
        await client.query(write, [basedOn + 1, lease.token, basedOn, String(process.pid)])
      })
      seen.rounds += 1
    } catch (error) {
      if (error.code !== 'fenced') throw error
      seen.fenced += 1
    }
    if (!(await lease.release())) seen.leasesLost += 1
  }
  return seen
}

const actions = {
  acquire,
  async write({ lease, value }) {
    await postgresFenced(pool, leases.get(lease), (client) => client.query('update register set value = $1', [value]))
    return { written: true }
  },
  register,
  async end() {
    ending = true
    return {}
  },
}

createInterface({ input: process.stdin })
  .on('line', (line) => {
    const call = JSON.parse(line)
    actions[call.do](call).then(
      (result) => send({ n: call.n, ...result }),
      (error) => send({ n: call.n, error: error.code ?? String(error), message: error.message }),
    )
  })
  .on('close', () => process.exit())
send({ ready: true })
