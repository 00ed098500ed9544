/**
 * Implements the `Home` contract on one of the app's SQLite files. The methods read the stored records
 * (records/records.ts), or change them in a commit (commit-runner.ts).
 *
 * SQLite runs on the owner's thread. A thread of its own would cost four message round trips per batch, about 240 µs,
 * which is as long as the fsync that it would hide.
 */
import type { DecisionLog } from '../../databases/participant-contract.ts'
import { crashPoint } from '../../std/crash-point.ts'
import type { DeadItem } from '../../components/queue/outbox/feed-contract.ts'
import type {
  BlockedKey,
  DeadLetter,
  DecidingBatch,
  DecidingHome,
  Entry,
  HistoryStore,
  HomeCounts,
  LiveCounts,
  HomeSpace,
  KnownId,
  DeadLetterPage,
  QueuedEvent,
  RedriveResult,
  StoredOutcome,
} from '../contract.ts'
import { zeroIfClosed } from '../batch-failures.ts'
import type { FollowUpChanges, FollowUpStore } from '../follow-up-contract.ts'
import { CommitRunner, type HomeFiles } from './commit-runner.ts'
import type { FileMarker } from './last-batch-marker.ts'
import { historyReads } from './records/history.ts'
import { batchSizeIn, triedBatch } from '../stored-commands.ts'
import type { Records } from './records/records.ts'
import { spaceOf } from './disk-space.ts'

/** The state of home that was found at startup (start.ts). */
export interface StartState extends HomeFiles {
  readonly redone: number
  readonly interrupted: boolean
  readonly lastAttempted: Entry | null
}

export class SqliteHome implements DecidingHome {
  readonly firstPosition: number
  readonly shared = false
  readonly redone: number
  readonly interrupted: boolean
  readonly lastAttempted: Entry | null
  readonly lastBatchSize: number | null
  readonly identity: string
  readonly epoch: number
  readonly decisions: DecisionLog
  readonly followUps: FollowUpStore
  readonly liveCounts: LiveCounts
  readonly history: HistoryStore
  readonly space: () => HomeSpace | null
  readonly #runner: CommitRunner
  readonly #records: Records
  readonly #retentionMs: number

  constructor(state: StartState, outcomeRetentionMs: number, logName: string) {
    const { file, records, redone, interrupted, lastAttempted } = state
    const { position, home, epoch, tried } = file.marker as FileMarker
    this.firstPosition = (position ?? 0) + 1
    this.redone = redone
    this.interrupted = interrupted
    this.lastAttempted = lastAttempted
    this.lastBatchSize = batchSizeIn(tried)
    this.identity = home
    this.epoch = epoch
    this.decisions = this.#decisionLog(records, logName)
    this.followUps = this.#followUpStore(records)
    this.history = historyReads(file, records, (action) => this.#runner.read(action))
    this.liveCounts = {
      get outcomes() {
        return records.outcomes.size
      },
      get dead() {
        return records.dead.size
      },
      get events() {
        return records.events.size
      },
      get deadEvents() {
        return records.events.deadSize
      },
      get followUps() {
        return records.followUps.size
      },
    }
    this.space = () => spaceOf(file)
    this.#runner = new CommitRunner(state)
    this.#records = records
    this.#retentionMs = outcomeRetentionMs
  }

  async append(entries: readonly Entry[], followUps?: FollowUpChanges): Promise<KnownId[]> {
    // The last entry may not have the highest position: a command that a caller asks to persist may follow newer commands.
    const position = entries.reduce((highest, entry) => Math.max(highest, entry.position), this.#runner.position)
    const append = (): KnownId[] => {
      const known = this.#records.append(entries)
      if (followUps !== undefined) this.#records.followUps.change(followUps)
      crashPoint('append.before-commit')
      return known
    }
    const known = await this.#runner.write(append, { position })
    crashPoint('append.after-commit')
    return known
  }

  async read(options: Parameters<DecidingHome['read']>[0]): Promise<Entry[]> {
    return this.#runner.read(() => this.#records.commands.read(options))
  }

  async parked(options: Parameters<DecidingHome['parked']>[0]): Promise<Entry[]> {
    return this.#runner.read(() => this.#records.commands.readParked(options))
  }

  suspect(positions: readonly number[], batchSize?: number): Promise<void> {
    return this.#runner.write(() => this.#records.suspect(positions), triedBatch(batchSize))
  }

  recordAttempt(position: number): Promise<void> {
    return this.#runner.write(() => this.#records.adjustAttempts(position, 1, 0), { tried: position })
  }

  recordKill(position: number): Promise<void> {
    return this.#runner.write(() => this.#records.adjustAttempts(position, -1, 1), { tried: null })
  }

  begin(databases: readonly string[], ids: readonly string[]): Promise<DecidingBatch> {
    return this.#runner.begin(databases, ids)
  }

  async outcomes(ids: readonly string[]): Promise<Map<string, StoredOutcome>> {
    return this.#runner.read(() => this.#records.outcomes.find(ids))
  }

  async waitingAmong(ids: readonly string[]): Promise<Map<string, KnownId>> {
    const known = this.#runner.read(() => ids.flatMap((id) => this.#records.commands.known(id) ?? []))
    return new Map(known.map((each) => [each.id, each]))
  }

  async counts(): Promise<HomeCounts> {
    return this.#runner.read(() => this.#records.counts())
  }

  async positions(): Promise<string | null> {
    return this.#runner.read(() => this.#records.positions())
  }

  async blockedKeys(): Promise<BlockedKey[]> {
    return this.#runner.read(() => this.#records.commands.blockedKeys())
  }

  async deadLetters({ after, limit, bytesMax }: DeadLetterPage): Promise<DeadLetter[]> {
    return this.#runner.read(() => this.#records.dead.list(after, limit, bytesMax))
  }

  async deadLetterBytes(positions: readonly number[]): Promise<Map<number, number>> {
    return this.#runner.read(() => this.#records.dead.bytes(positions))
  }

  async deadLetter(position: number): Promise<DeadLetter | null> {
    return this.#runner.read(() => this.#records.dead.find(position))
  }

  redrive(positions: readonly number[], wanted: (deadLetter: DeadLetter) => boolean = () => true): Promise<RedriveResult[]> {
    return this.#runner.write(() => {
      const deadLetters = [...new Set(positions)].sort((a, b) => a - b).flatMap((position) => this.#records.dead.find(position) ?? [])
      return this.#records.redrive(deadLetters.filter(wanted))
    })
  }

  drop(position: number): Promise<{ readonly key: string; readonly blocked: boolean } | null> {
    return this.#runner.write(() => {
      const deadLetter = this.#records.dead.find(position)
      return deadLetter === null ? null : { key: deadLetter.key, blocked: this.#records.drop(deadLetter) }
    })
  }

  async events(limit: number, after = 0): Promise<QueuedEvent[]> {
    return this.#runner.read(() => this.#records.events.list(limit, after))
  }

  async skipEvents(topics: readonly string[], after: number, spanMax: number): Promise<number> {
    return this.#runner.read(() => this.#records.events.skip(topics, after, spanMax))
  }

  deleteEvents(numbers: readonly number[]): Promise<void> {
    return this.#runner.write(() => this.#records.events.delete(numbers))
  }

  markEvents(events: readonly QueuedEvent[]): Promise<number> {
    return this.#runner.write(() => this.#records.events.mark(events))
  }

  async deadEvents({ after, limit }: { readonly after: number; readonly limit: number }): Promise<DeadItem[]> {
    return this.#runner.read(() => this.#records.events.listDead(after, limit))
  }

  dropEvent(n: number): Promise<boolean> {
    return this.#runner.write(() => this.#records.events.drop(n))
  }

  probe(): Promise<void> {
    return this.#runner.write(() => undefined)
  }

  prune(): Promise<number> {
    return zeroIfClosed(this.#prune())
  }

  async #prune(): Promise<number> {
    // Compute the expiry cutoff once, now. Each deletion may have to wait a long time for a batch to finish, and the caller has
    // only allowed deleting the outcomes that have expired by now.
    const dueMs = this.#runner.openMs - this.#retentionMs
    for (const file of this.#runner.files) this.#runner.read(() => file.assertNotReplaced())
    const { pages } = this.#records.outcomes
    pages.compact()
    if (pages.isTailOverdue(this.#runner.openMs, this.#retentionMs)) await this.#runner.write(() => pages.flushTail())
    const due = () => pages.oldest(dueMs)
    const end = pages.last ?? 0
    // Continue until some outcomes are deleted, because 0 tells the caller that nothing has expired. The outcomes of
    // dead letters are copied to new rows, which a later call handles. So deleting a row with only such outcomes
    // removes none.
    while ((this.#runner.read(due)?.last ?? Infinity) <= end) {
      const dropped = await this.#runner.write(() => this.#records.dropSome(due(), this.#runner.openMs))
      if (dropped > 0) return dropped
      await new Promise(setImmediate)
    }
    return 0
  }

  close(): Promise<void> {
    return this.#runner.close()
  }

  #followUpStore({ followUps }: Records): FollowUpStore {
    return {
      count: () => followUps.size,
      summary: async () => this.#runner.read(() => followUps.summary()),
      due: async (page) => this.#runner.read(() => followUps.due(page)),
      countDue: async (page) => this.#runner.read(() => followUps.countDue(page)),
      list: async (filter) => this.#runner.read(() => followUps.list(filter)),
      rangeEnd: async (after) => this.#runner.read(() => followUps.rangeEnd(after)),
      change: (changes, position) =>
        this.#runner.write(() => followUps.change(changes), { position: Math.max(position, this.#runner.position) }),
    }
  }

  #decisionLog({ decisions }: Records, name: string): DecisionLog {
    return {
      name,
      decision: async (gid) => this.#runner.read(() => decisions.find(gid)),
      decideAbort: (gid, participants) =>
        this.#runner.write(
          () => decisions.find(gid) ?? this.#records.decide({ gid, verdict: 'abort', participants, decidedAt: Date.now() }),
        ),
      decisions: async (prefix, limit) => this.#runner.read(() => decisions.list(prefix, limit)),
      forget: (gids) => this.#runner.write(() => decisions.forget(gids)),
    }
  }
}
