/**
 * The lock engine for a SQLite file that the processes of one machine share. It does not work on a network file system,
 * because neither file locks nor Unix sockets work across machines.
 *
 * Each call is one transaction under the write lock, so calls run one at a time. After the commit, the waiters that
 * were granted the lock are woken through their sockets. If such a waiter turns out to be dead, another transaction
 * skips it.
 *
 * Leases use the machine's monotonic clock, which all processes share and which cannot be set. A lease that starts in
 * the future was granted before the last reboot, so its holder no longer exists. The file need not be synced, because a
 * power failure that loses leases also terminates their holders. Tokens still increase, because they are derived from
 * the wall clock in microseconds.
 */
import type { StatementSync } from 'node:sqlite'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { LockAnswer, LockEnd, LockEngine, LockEvents, LockHolder, LockRequest, LockStatus } from '../contract.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import { clientName } from '../../../std/os/client-name.ts'
import { checkFile } from '../../../connections/sqlite/file.ts'
import { SqliteWriter } from '../../../connections/sqlite/writer.ts'
import { SqliteLockNotifications } from './notifications.ts'
import { stepsSetUp } from '../../../connections/sqlite/migration-steps.ts'
import { lockTables } from './tables.ts'

export interface SqliteLocksOptions {
  /** The path of the SQLite file. A missing file is created, but its folder must exist. Use a dedicated file for the locks. */
  readonly file: string
  /** The timeout of one call, in milliseconds. The call is retried for this long while other processes are writing. Default: 1000. */
  readonly timeoutMs?: number | undefined
  /** The maximum number of waiters for one key. Default: 10000. */
  readonly waitersMax?: number | undefined
  /** How long the engine retains the record of a lock key that is no longer in use, in milliseconds. Default: one day. */
  readonly tokenMemoryMs?: number | undefined
}

const pruneEveryMs = 600_000
const pushDrainMsMax = 1_000
const pruneRowsMax = 10_000

const isLiveSql = 'from_us <= ?2 and from_us + ttl_us > ?2'

const statements = {
  lock: 'select token, capacity from headrace_lock where key = ?1',
  create: 'insert into headrace_lock (key, token, capacity, touched) values (?1, 0, ?2, ?3)',
  save: 'update headrace_lock set token = ?2, capacity = ?3, touched = ?4 where key = ?1',
  sweep: `delete from headrace_lock_holder where key = ?1 and not (${isLiveSql})`,
  taken: 'select coalesce(sum(permits), 0) as permits, min(from_us + ttl_us) as ends from headrace_lock_holder where key = ?1',
  holder: 'select token, permits, from_us + ttl_us as ends from headrace_lock_holder where key = ?1 and id = ?2',
  grant: 'insert into headrace_lock_holder (key, id, token, permits, from_us, ttl_us) values (?1, ?2, ?3, ?4, ?5, ?6)',
  extend: `update headrace_lock_holder set from_us = ?2, ttl_us = ?3 where key = ?1 and id = ?4 and token = ?5 and ${isLiveSql}`,
  release: 'delete from headrace_lock_holder where key = ?1 and id = ?2',
  head: 'select seq, id, permits, ttl_us, from_us, wait_us from headrace_lock_waiter where key = ?1 order by seq limit 1',
  waiter: 'select 1 from headrace_lock_waiter where key = ?1 and id = ?2',
  waiting: 'select count(*) as waiters from headrace_lock_waiter where key = ?1',
  queue: 'insert into headrace_lock_waiter (key, id, permits, ttl_us, from_us, wait_us) values (?1, ?2, ?3, ?4, ?5, ?6)',
  leave: 'delete from headrace_lock_waiter where key = ?1 and id = ?2',
  holders: "select id from headrace_lock_holder where key = ?1 and (?2 = '' or id = ?2)",
  busy: `select key from headrace_lock_holder where from_us <= ?1 and from_us + ttl_us > ?1 union select key from headrace_lock_waiter order by key limit ?2`,
  list: `select id, token, permits, from_us + ttl_us - ?2 as left_us from headrace_lock_holder where key = ?1 and ${isLiveSql} order by token`,
  pruneHolders: `delete from headrace_lock_holder where key in (select key from headrace_lock where touched < ?1) and not (${isLiveSql})`,
  pruneWaiters: `delete from headrace_lock_waiter where key in (select key from headrace_lock where touched < ?1) and not (from_us <= ?2 and from_us + wait_us > ?2)`,
  prune: `delete from headrace_lock where key in (
    select key from headrace_lock l where touched < ?1
      and not exists (select 1 from headrace_lock_holder h where h.key = l.key)
      and not exists (select 1 from headrace_lock_waiter w where w.key = l.key) limit ?2)`,
} as const

type Statements = { readonly [K in keyof typeof statements]: StatementSync }

/** A notification to send after the transaction has committed. */
interface Push {
  readonly key: string
  readonly id: string
  readonly line: string
  /**
   * If true, a client that is not listening loses the lock or its place in the queue. Set for grants, and for the
   * checks of a waiter that blocks other waiters.
   */
  readonly releaseIfUndelivered: boolean
}

/**
 * Creates a lock engine for a SQLite file.
 *
 * ```ts
 * const locks = createLocks(sqliteLocks({ file: './data/locks.sqlite' }))
 * await locks.using('report', () => sendReport())
 * await locks.close()
 * ```
 *
 * Works on Linux and macOS.
 */
export function sqliteLocks(options: SqliteLocksOptions): LockEngine {
  return new SqliteLockEngine(options)
}

class SqliteLockEngine implements LockEngine {
  readonly engine = 'sqlite'
  readonly client = clientName()
  readonly tellsGaps = true
  readonly #file: SqliteWriter
  readonly #timeoutMs: number
  readonly #waitersMax: number
  readonly #tokenMemoryMs: number
  readonly #notifications: SqliteLockNotifications
  readonly #sql: Statements
  readonly #lifetime = new Lifetime()
  /** The file and the sockets are closed last, because the notifications in flight still need them. */
  readonly #resourceLifetime: Lifetime = new Lifetime(
    () => new HeadraceError('engine-unavailable', `The locks in ${this.#file.name} are closed.`),
  )
  #events: LockEvents | null = null

  constructor(options: SqliteLocksOptions) {
    checkNames('sqliteLocks', options, ['file', 'timeoutMs', 'waitersMax', 'tokenMemoryMs'])
    const { file, timeoutMs = 1_000, waitersMax = 10_000, tokenMemoryMs = 86_400_000 } = options
    checkFile(file)
    checkInteger('timeoutMs', timeoutMs, 10, 60_000)
    checkInteger('waitersMax', waitersMax, 1, 1_000_000)
    checkInteger('tokenMemoryMs', tokenMemoryMs, 1_000, 30 * 86_400_000)
    this.#timeoutMs = timeoutMs
    this.#waitersMax = waitersMax
    this.#tokenMemoryMs = tokenMemoryMs
    this.#file = new SqliteWriter(file, file, {
      synchronous: 'normal',
      setUp: stepsSetUp(lockTables, file),
      lifetime: this.#resourceLifetime,
    })
    this.#sql = this.#file.prepare(statements)
    this.#notifications = new SqliteLockNotifications(this.#resourceLifetime, file, this.client, (line) => this.#onMessage(line))
    this.#lifetime.every(pruneEveryMs, 'idle', () => this.#prune())
  }

  listen(events: LockEvents): void {
    this.#events = events
  }

  async acquire(request: LockRequest): Promise<LockAnswer> {
    if (request.waitMs > 0) await this.#notifications.ready()
    return this.#transaction((pushes) => this.#acquire(request, pushes))
  }

  async extend(key: string, id: string, token: number, ttlMs: number): Promise<LockEnd> {
    return this.#transaction(() => {
      const tokenBefore = this.#readLock(key)?.token ?? 0
      const { changes } = this.#sql.extend.run(key, nowUs(), ttlMs * 1_000, id, token)
      return { held: Number(changes) === 1, tokenBefore }
    })
  }

  async release(key: string, id: string): Promise<LockEnd> {
    return this.#transaction((pushes) => {
      const tokenBefore = this.#readLock(key)?.token ?? 0
      const held = this.#remove(key, id)
      this.#serveWaiters(key, pushes)
      return { held, tokenBefore }
    })
  }

  async break(key: string, id = ''): Promise<number> {
    return this.#transaction((pushes) => {
      const holders = this.#sql.holders.all(key, id) as { id: string }[]
      for (const holder of holders) {
        this.#sql.release.run(key, holder.id)
        pushes.push({ key, id: holder.id, line: `b 0 ${holder.id}`, releaseIfUndelivered: false })
      }
      this.#serveWaiters(key, pushes)
      return holders.length
    })
  }

  async list(max: number): Promise<LockStatus[]> {
    return this.#transaction(() => {
      const now = nowUs()
      const keys = this.#sql.busy.all(now, max) as { key: string }[]
      return keys.map(({ key }) => {
        const { token = 0, capacity = 0 } = this.#readLock(key) ?? {}
        const holders = this.#sql.list.all(key, now) as { id: string; token: number; permits: number; left_us: number }[]
        return {
          key,
          limit: capacity,
          lastToken: token,
          waiting: this.#countWaiters(key),
          holders: holders.map(({ left_us, ...rest }): LockHolder => ({ ...rest, remainingMs: left_us / 1_000 })),
        }
      })
    })
  }

  /** Delivers the pending notifications first. Otherwise a client would learn of a grant or a loss a lease period later. */
  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      await withTimeout(this.#lifetime.settled(), pushDrainMsMax)
      await this.#resourceLifetime.close()
      this.#file.close()
    })
  }

  #acquire(request: LockRequest, pushes: Push[]): LockAnswer {
    const { key, id, permits, limit, ttlMs, waitMs, tokenFloor } = request
    const known = this.#readLock(key)
    if (known === null) this.#sql.create.run(key, limit, Date.now())
    const tokenBefore = known?.token ?? 0
    const served = this.#serveWaiters(key, pushes, tokenFloor)
    let { capacity } = served
    const { ends } = this.#sql.taken.get(key) as { ends: number | null }
    const endsInMs = ends === null ? 0 : Math.max(0, (ends - nowUs()) / 1_000)
    const holder = this.#sql.holder.get(key, id) as { token: number; ends: number } | undefined
    if (holder !== undefined) return { state: 'granted', token: holder.token, remainingMs: (holder.ends - nowUs()) / 1_000 }
    if (this.#sql.waiter.get(key, id) !== undefined) return { state: 'queued', endsInMs, tokenBefore }
    const waiting = this.#countWaiters(key)
    if (served.taken === 0 && waiting === 0) capacity = limit
    if (capacity !== limit) return { state: 'limit-differs', limit: capacity }
    if (waiting === 0 && served.taken + permits <= limit) {
      const token = Math.max(served.token + 1, wallUs())
      this.#sql.grant.run(key, id, token, permits, nowUs(), ttlMs * 1_000)
      this.#sql.save.run(key, token, capacity, Date.now())
      return { state: 'granted', token, remainingMs: ttlMs }
    }
    if (waitMs === 0) return { state: 'refused', endsInMs, tokenBefore }
    if (waiting >= this.#waitersMax) return { state: 'full' }
    this.#sql.queue.run(key, id, permits, ttlMs * 1_000, nowUs(), waitMs * 1_000)
    return { state: 'queued', endsInMs, tokenBefore }
  }

  /** Removes expired leases, and then serves the waiters in order, as long as the first waiter's permits are free. */
  #serveWaiters(
    key: string,
    pushes: Push[],
    tokenFloor = 0,
  ): { readonly token: number; readonly capacity: number; readonly taken: number } {
    const lock = this.#readLock(key)
    if (lock === null) return { token: 0, capacity: 0, taken: 0 }
    const now = nowUs()
    let token = Math.max(lock.token, tokenFloor)
    this.#sql.sweep.run(key, now)
    let { permits: taken } = this.#sql.taken.get(key) as { permits: number }
    for (let head = this.#firstWaiter(key); head !== undefined; head = this.#firstWaiter(key)) {
      const late = head.from_us > now || head.from_us + head.wait_us <= now
      if (!late && taken + head.permits > lock.capacity) {
        // Some permits are free, so check that the first waiter is alive. A dead waiter would block waiters that need fewer.
        if (taken < lock.capacity) pushes.push({ key, id: head.id, line: 'p', releaseIfUndelivered: true })
        break
      }
      this.#sql.leave.run(key, head.id)
      if (late) continue
      token = Math.max(token + 1, wallUs())
      taken += head.permits
      this.#sql.grant.run(key, head.id, token, head.permits, now, head.ttl_us)
      pushes.push({ key, id: head.id, line: `g ${token} ${head.id}`, releaseIfUndelivered: true })
    }
    this.#sql.save.run(key, token, lock.capacity, Date.now())
    return { token, capacity: lock.capacity, taken }
  }

  #readLock(key: string): { readonly token: number; readonly capacity: number } | null {
    return (this.#sql.lock.get(key) as { token: number; capacity: number } | undefined) ?? null
  }

  #firstWaiter(
    key: string,
  ):
    | { readonly id: string; readonly permits: number; readonly ttl_us: number; readonly from_us: number; readonly wait_us: number }
    | undefined {
    return this.#sql.head.get(key) as never
  }

  #countWaiters(key: string): number {
    return (this.#sql.waiting.get(key) as { waiters: number }).waiters
  }

  #remove(key: string, id: string): boolean {
    return Number(this.#sql.release.run(key, id).changes) + Number(this.#sql.leave.run(key, id).changes) > 0
  }

  /** Retries while another process is writing, and sends the notifications after the commit. */
  #transaction<T>(run: (pushes: Push[]) => T): Promise<T> {
    return this.#file.whenFree(performance.now() + this.#timeoutMs, () => {
      const pushes: Push[] = []
      const result = this.#file.transaction(() => run(pushes))
      for (const push of pushes) detach(this.#lifetime.track(this.#push(push)))
      return result
    })
  }

  async #push({ key, id, line, releaseIfUndelivered }: Push): Promise<void> {
    const client = id.slice(0, id.lastIndexOf('/'))
    const isDelivered = client === this.client ? this.#deliverLocally(line) : await this.#notifications.send(client, line)
    if (isDelivered || !releaseIfUndelivered) return
    // The client is not listening, so let the next waiter proceed. If the release fails, the lease or place expires.
    await this.release(key, id).catch(() => {})
  }

  #deliverLocally(line: string): true {
    queueMicrotask(() => this.#onMessage(line))
    return true
  }

  #onMessage(line: string): void {
    const [kind, value, id] = line.split(' ')
    if (id === undefined) return
    if (kind === 'g') this.#events?.granted(id, Number(value))
    else if (kind === 'b') this.#events?.broken(id)
  }

  #prune(): void {
    try {
      const before = Date.now() - this.#tokenMemoryMs
      // Delete unused keys, together with the holders and waiters that dead clients have left on them.
      this.#file.transaction(() => {
        this.#sql.pruneHolders.run(before, nowUs())
        this.#sql.pruneWaiters.run(before, nowUs())
        this.#sql.prune.run(before, pruneRowsMax)
      })
    } catch {
      // Another process is writing to the file. The next scheduled cleanup tries again.
    }
  }
}

const nowUs = (): number => Number(process.hrtime.bigint() / 1_000n)
const wallUs = (): number => Date.now() * 1_000
