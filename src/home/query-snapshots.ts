/**
 * Gives a run of a query one snapshot of each database. A snapshot holds a connection from the run's first read of that
 * database until the run ends, or until `snapshot-permits.ts` makes it yield. A run that reads after it has yielded is *lost*.
 *
 * Every read settles, so that `load` reaches its `finally` blocks. Once a snapshot has ended, the reads go on without it.
 * They are not rejected, because a rejection that nothing awaits would terminate the process.
 */
import type { ReadDatabase, Row } from '../databases/contract.ts'
import type { ReadScope, Snapshot, SnapshotSource } from '../databases/snapshot-contract.ts'
import { readerOf } from '../databases/sql/database-method-calls.ts'
import type { MethodCall } from '../databases/sql/method-call.ts'
import { detach } from '../std/async/detach.ts'
import type { Readers } from './contract.ts'
import { type Claim, SnapshotPermits } from './snapshot-permits.ts'

/** The maximum number of reads that an engine is offered for one round trip. */
const waveReadsMax = 100

/** A snapshot that has been idle for this long is yielded to a waiting query. */
const idleMsMax = 10

/** `readerFor` serves the databases that have no snapshots. */
export function runOpener(sources: ReadonlyMap<string, SnapshotSource>, readerFor: (name: string) => ReadDatabase): Readers['openRun'] {
  const limited = new Map([...sources].map(([name, source]) => [name, { source, permits: new SnapshotPermits(name, source.openMax) }]))
  return ({ hasSnapshots, timeoutMs, rank }) => {
    const databases = new Map<string, ReadDatabase>()
    const queues: ReadQueue[] = []
    const onLost = (): void => {
      run.isLost = true
      run.close()
    }
    const open = (name: string): ReadDatabase => {
      const database = limited.get(name)
      if (database === undefined) return readerFor(name)
      const { source, permits } = database
      const scope = source.openScope()
      const readOnce: ReadScope = source.canBlockScopes ? (call) => permits.readOnce(rank, () => scope(call)) : scope
      if (!hasSnapshots) return readerOf(readOnce)
      const queue = new ReadQueue({ rank, permits, open: () => source.open(timeoutMs), readOnce, onLost })
      queues.push(queue)
      return readerOf((call) => queue.add(call))
    }
    const run = {
      isLost: false,
      database(name: string): ReadDatabase {
        return databases.getOrInsertComputed(name, () => open(name))
      },
      close() {
        for (const queue of queues) detach(queue.close())
      },
    }
    return run
  }
}

interface Read extends PromiseWithResolvers<readonly Row[] | number> {
  readonly call: MethodCall
}

interface SnapshotClaim extends Claim {
  readonly permits: SnapshotPermits
  readonly readOnce: ReadScope
  open(): Promise<Snapshot>
  onLost(): void
}

/** Sends the reads of one run to one database, in order. */
class ReadQueue {
  readonly #claim: SnapshotClaim
  readonly #reads: Read[] = []
  #snapshot: Snapshot | null = null
  #sending: Promise<void> | null = null
  #closed: Promise<void> | null = null
  #settingsRestored: Promise<unknown> | null = null
  #idleTimer: NodeJS.Timeout | undefined

  constructor(claim: SnapshotClaim) {
    this.#claim = claim
  }

  add(call: MethodCall): Read['promise'] {
    if (this.#closed !== null) {
      this.#claim.onLost()
      return this.#closed.then(() => this.#readOnce(call))
    }
    const { promise, resolve, reject } = Promise.withResolvers<readonly Row[] | number>()
    clearTimeout(this.#idleTimer)
    this.#reads.push({ call, promise, resolve, reject })
    this.#sending ??= this.#sendAll()
    return promise
  }

  close(): Promise<void> {
    this.#closed ??= this.#release()
    return this.#closed
  }

  async #release(): Promise<void> {
    clearTimeout(this.#idleTimer)
    this.#claim.permits.withdraw(this.#claim)
    await this.#sending
    await this.#snapshot?.close()
    this.#claim.permits.release(this.#claim)
    for (const { call, resolve, reject } of this.#reads.splice(0)) this.#readOnce(call).then(resolve, reject)
  }

  /** A setting may limit which rows the run can see, so it must outlast the snapshot. */
  #readOnce(call: MethodCall): Read['promise'] {
    const { readOnce } = this.#claim
    this.#settingsRestored ??= Promise.all(this.#snapshot?.settings?.map(readOnce) ?? [])
    return this.#settingsRestored.then(() => readOnce(call))
  }

  async #sendAll(): Promise<void> {
    do {
      // Let every branch of the handler reach its next read, so that these reads share a round trip.
      await new Promise((resolve) => process.nextTick(resolve))
      if (this.#closed === null) await (this.#snapshot === null ? this.#connect() : this.#sendWave(this.#snapshot))
    } while (this.#reads.length > 0 && this.#closed === null)
    this.#sending = null
    if (this.#closed === null) this.#yieldWhenWanted()
  }

  #yieldWhenWanted(): void {
    const claim = this.#claim
    this.#idleTimer = setTimeout(() => (claim.permits.mustYield(claim) ? detach(this.close()) : this.#yieldWhenWanted()), idleMsMax)
  }

  async #connect(): Promise<void> {
    try {
      if (this.#claim.rank !== null) await this.#claim.rank.admit()
      if (this.#closed === null) await this.#claim.permits.acquire(this.#claim)
      if (this.#closed === null) this.#snapshot = await this.#claim.open()
    } catch (error) {
      for (const read of this.#reads.splice(0)) read.reject(error)
    }
  }

  async #sendWave(snapshot: Snapshot): Promise<void> {
    const calls = this.#reads.slice(0, waveReadsMax).map(({ call }) => call) as [MethodCall, ...MethodCall[]]
    try {
      for (const result of await snapshot.read(calls)) this.#reads.shift()?.resolve(result)
    } catch (error) {
      this.#reads.shift()?.reject(error)
    }
  }
}
