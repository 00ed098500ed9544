/**
 * What waits: every command that was accepted and has no outcome, in order. This
 * object alone changes the state of a command.
 *
 * A command goes straight from memory to its batch; the commit of the batch is
 * the first time that it touches the disk. What does not fit in memory, and what
 * is answered 202, is kept in home. While commands that are nowhere but in home
 * are unread, all that is new goes the same way, since order is the order of
 * positions.
 *
 * A failed command is parked in home for its next try, and everything of its key
 * behind it. When the time comes, parked commands are applied from home as
 * batches of their own, in order, and the key is free when none is left: a retry
 * is never overtaken.
 */
import type { AnyCommand } from '../../app/command.ts'
import type { Limits } from '../../app/options.ts'
import type { BlockedKey, Entry, HomeCounts, KnownId, StoredOutcome } from '../../home/contract.ts'
import type { Caller, CommandMessage, Taken } from '../../link/contract.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { AcceptedCommand, ValidatedCommand } from '../admission/validate.ts'
import { AdmissionControl } from '../admission/admission-control.ts'
import { type BatchResult, outcomesAwaitingVisibility } from '../batch/batch.ts'
import { type BlockedKeyInfo, BlockedKeys, chooseParked, type DueKeys, type KeyState } from './blocked-keys.ts'
import { type PendingReply, Callers } from './callers.ts'
import { type Command, CommandState, entryOf } from '../command.ts'
import { LoadShedder, overloadError } from '../admission/load-shedder.ts'
import { BulkQueue, isCommandSpecific } from '../admission/bulk-queue.ts'
import { idReusedError } from '../outcome.ts'
import { ReadyQueue, type ReadRange } from './ready-queue.ts'

export interface BacklogOptions {
  readonly limits: Limits
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly firstPosition: number
  readonly counts: HomeCounts
  readonly blocked: readonly BlockedKey[]
  /** Whether callers may have waited for this owner to come. */
  readonly tookOver?: boolean
}

/** Commands in one append to home. It is larger than a batch, because a burst is to be stored faster than it can be applied. */
const appendCommandsMax = 2_048

/** The first of these commands that fit into one append; at least one. A driver holds an append in memory several times, and as one string. */
export function nextAppend(commands: readonly Command[], bytesMax: number): readonly Command[] {
  let bytes = 0
  const end = commands.findIndex(({ entry: { input, caller, key } }, index) => {
    bytes += input.length + caller.length + key.length
    return index > 0 && (index === appendCommandsMax || bytes > bytesMax)
  })
  return end < 0 ? commands : commands.slice(0, end)
}

export class Backlog {
  readonly admission: AdmissionControl
  readonly callers: Callers
  readonly #limits: Limits
  readonly #commands: ReadonlyMap<string, AnyCommand>
  readonly #bulkQueue: BulkQueue<CommandState>
  readonly #loadShedder: LoadShedder
  readonly #ready: ReadyQueue
  readonly #blockedKeys: BlockedKeys
  /** On their way to home. */
  #toPersist: CommandState[] = []
  /** How many of those are nowhere else. */
  #spilling = 0
  /** Position of the first suspect among them: its key is not blocked yet, so nothing behind it may go into a batch. */
  #firstSuspectPosition = Number.POSITIVE_INFINITY
  /** The commands of the last batch, and those that home was asked to keep last. */
  #batch: readonly CommandState[] = []
  #persisting: readonly CommandState[] = []
  /** The highest position given out. */
  position: number
  /** Whether home may keep commands past those in memory. */
  #hasUnread: boolean
  #wake: (() => void) | null = null

  constructor({ limits, commands, firstPosition, counts, blocked, tookOver = false }: BacklogOptions) {
    this.#limits = limits
    this.#commands = commands
    this.#loadShedder = new LoadShedder(tookOver)
    this.#ready = new ReadyQueue(limits)
    this.admission = new AdmissionControl(limits, counts)
    this.#bulkQueue = new BulkQueue(limits.expectedWaitMsMax)
    this.callers = new Callers(this.admission)
    this.position = firstPosition - 1
    this.#hasUnread = counts.waiting > counts.parked
    this.#blockedKeys = new BlockedKeys(limits, blocked, () => this.wake())
  }

  /** Whether a command waits here under this id, or is being applied. (Home is asked for those that it keeps.) */
  has(id: string): boolean {
    // First what is found by the id: what is in memory is walked through only for the rest.
    if (this.isAwaited(id)) return true
    for (const commands of this.commandLists)
      for (const { entry, stage, inHome } of commands) if (entry.id === id && !inHome && stage !== 'over') return true
    return false
  }

  /** The part of `has` that needs no walk through memory: a caller waits under this id, at the gate or by the id. */
  isAwaited(id: string): boolean {
    return this.callers.has(id) || this.#bulkQueue.has(id)
  }

  /** Every command that was let in; some twice, and some that have their end. */
  get commandLists(): readonly Iterable<CommandState>[] {
    return [this.#batch, this.#persisting, this.#ready, this.#toPersist]
  }

  /** Whether home may keep commands that are to be applied, and are not in memory. */
  get hasMore(): boolean {
    return this.#hasUnread || this.#blockedKeys.hasDueKeys
  }

  isBlocked(key: string): boolean {
    return this.#blockedKeys.has(key)
  }

  /** Returns 'key-blocked' if the key's parked commands and `queued` more have reached keyParkedMax, and otherwise null. */
  keyRefusal(key: string, queued: number): HeadraceError | null {
    return this.#blockedKeys.refusal(key, queued)
  }

  keyStateOf(key: string): KeyState {
    return this.#blockedKeys.stateOf(key)
  }

  blocked(): Iterable<BlockedKeyInfo> {
    return this.#blockedKeys.all()
  }

  // Commands come in.

  /** Takes a checked command. Throws 'key-blocked', 'overloaded', 'queue-full' and 'queue-slow', each with a pause, and what it was closed with. */
  add(checked: ValidatedCommand, message: CommandMessage, caller: Caller): Taken {
    if (this.callers.closed !== null) throw this.callers.closed
    const { again, patient, prompt, input } = message
    // What is sent again may have been applied, and came before all that waits at the gate.
    const refusal = again ? null : this.#refusal(checked.key, input.length)
    const mustQueue = patient && !again && (refusal === null ? !this.#bulkQueue.isEmpty : !isCommandSpecific(refusal))
    if (mustQueue ? this.#bulkQueue.isFull : refusal !== null) throw refusal ?? overloadError
    if (!mustQueue) this.position += 1
    const command = new CommandState(
      entryOf(checked, message, this.position),
      checked.command,
      checked,
      caller,
      'gate',
      this.#onPersistRequest,
    )
    if (mustQueue) this.#bulkQueue.push(command)
    else this.#admit(command)
    if (again) this.callers.resent.add(command)
    else if (prompt) this.#loadShedder.add(command)
    return command
  }

  /** Takes a command that the queue in front of the path has delivered. That queue keeps it until its caller hears of it. */
  deliver(checked: ValidatedCommand | AcceptedCommand, message: CommandMessage, caller: Caller): void {
    this.position += 1
    const validated = 'value' in checked ? checked : null
    const command = new CommandState(
      entryOf(checked, message, this.position),
      checked.command,
      validated,
      caller,
      'gate',
      this.#onPersistRequest,
    )
    command.inHome = false
    command.delivered = true
    this.#admit(command)
    // Its caller wants to know it in home, and does not ask to have it there.
    command.persistRequested = true
  }

  /** How many commands may be delivered now: none while home has commands that were accepted before. */
  get freeCapacity(): number {
    return this.#hasUnread ? 0 : this.#ready.freeCapacity
  }

  #admit(command: CommandState): void {
    const { suspect, input } = command.entry
    this.admission.callers += 1
    // What the queue has delivered stays in memory: after a crash it comes again, and must not come behind a later one that home has.
    if (!suspect && (command.delivered || (!this.#hasUnread && this.#ready.hasCapacity(input.length)))) {
      this.#push(command)
      if (command.persistRequested) this.#toPersist.push(command)
    } else {
      if (suspect) this.#firstSuspectPosition = Math.min(this.#firstSuspectPosition, command.entry.position)
      else this.#hasUnread = true
      command.stage = 'home'
      this.#spilling += 1
      this.#toPersist.push(command)
    }
    this.wake()
  }

  #push(command: CommandState): void {
    command.stage = 'ready'
    this.#ready.push(command)
    if (!command.inHome) this.admission.ready += 1
  }

  #refusal(key: string, bytes: number): HeadraceError | null {
    return this.#blockedKeys.refusal(key) ?? this.admission.refusal(bytes)
  }

  /** Lets those in who wait at the gate, as far as there is room. */
  drainBulkQueue(): void {
    const refusalOf = ({ entry }: Command): HeadraceError | null => this.#refusal(entry.key, entry.input.length)
    this.#bulkQueue.drain(refusalOf, (command, refusal) => {
      if (refusal !== null) return this.#refuseBulkLine(command, refusal)
      this.position += 1
      command.entry = { ...command.entry, position: this.position }
      this.#admit(command)
    })
  }

  /** From the gate, where callers are not counted. */
  #refuseBulkLine(command: CommandState, error: HeadraceError): void {
    this.admission.callers += 1
    this.refuse([command], error)
  }

  readonly #onPersistRequest = (command: CommandState): void => {
    const { stage, inHome, caller, entry } = command
    if (stage === 'ready' && !inHome) {
      this.#toPersist.push(command)
      this.wake()
    } else if (stage === 'over') {
      // Home has another one under its id, and its caller waited for that outcome until now.
      if (caller !== null && this.callers.removeWaiter(entry.id, caller)) caller.kept()
    } else if (inHome) this.#replyOrAwaitOutcome(command)
  }

  // The owner takes work out.

  /** Resolves when there is something to do. */
  waitForWork(): Promise<void> {
    if (this.#ready.length > 0 || this.#toPersist.length > 0 || this.hasMore) return Promise.resolve()
    return new Promise((resolve) => (this.#wake = resolve))
  }

  /** Ends a wait for work. */
  wake(): void {
    this.#wake?.()
    this.#wake = null
  }

  /** Commands that are to be refused, since too many callers wait. */
  selectToShed(): readonly Command[] {
    return this.#loadShedder.selectToShed(this.admission.commandsAhead, this.#limits.batchCommandsMax)
  }

  /** All that was taken since `selectToShed` is through. `hasFailed`: the storage has not taken the last write. */
  endIteration(hasFailed: boolean): void {
    this.#loadShedder.endIteration(this.#batch.length, hasFailed)
  }

  /** The next commands in order, up to the limits of a batch; at least one if there is one. */
  takeBatch(): Command[] {
    const { batchCommandsMax, batchBytesMax } = this.#limits
    const taken: CommandState[] = []
    let bytes = 0
    for (let next = this.#ready.peek(); next !== undefined; next = this.#ready.peek()) {
      const size = next.entry.input.length
      const isFull = taken.length > 0 && (taken.length === batchCommandsMax || bytes + size > batchBytesMax)
      if (next.entry.position > this.#firstSuspectPosition || (isFull && next.stage === 'ready')) break
      this.#ready.shift()
      if (!next.inHome) this.admission.ready -= 1
      if (next.stage !== 'ready') continue
      bytes += size
      next.stage = 'batch'
      this.#loadShedder.lastBatchedPosition = next.entry.position
      taken.push(next)
    }
    this.#batch = taken
    return taken
  }

  /**
   * Commands to put into home now, in order of position. Of several commands with one id, the first is taken, so that
   * the id keeps its place in the order of its key. Commands of a batch are left out, because its commit stores them.
   */
  takeToPersist(): readonly Command[] {
    const byId = new Map<string, CommandState>()
    const later: CommandState[] = []
    const commands = [...this.#ready.unpersistedPredecessors(this.#toPersist), ...this.#toPersist].sort(
      (a, b) => a.entry.position - b.entry.position,
    )
    for (const command of new Set(commands)) {
      if (command.inHome || (command.stage !== 'ready' && command.stage !== 'home')) continue
      if (byId.has(command.entry.id)) later.push(command)
      else byId.set(command.entry.id, command)
    }
    this.#toPersist = later
    this.#firstSuspectPosition = later.find(({ entry }) => entry.suspect)?.entry.position ?? Number.POSITIVE_INFINITY
    this.#persisting = [...byId.values()]
    return this.#persisting
  }

  /** What to read back from home: null while nothing is unread, or memory is more than half full. */
  nextRead(): ReadRange | null {
    return this.#hasUnread ? this.#ready.nextRead : null
  }

  /** What was read back. */
  addFromHome(entries: readonly Entry[]): void {
    for (const entry of entries) this.#push(this.#fromHome(entry, 'ready'))
    if (entries.length === 0 && this.#spilling === 0) this.#hasUnread = false
  }

  #fromHome(entry: Entry, stage: 'ready' | 'batch'): CommandState {
    const command = new CommandState(entry, this.#commands.get(entry.command) ?? null, null, null, stage, this.#onPersistRequest)
    command.parked = stage === 'batch'
    return command
  }

  /** Keys whose parked commands are to be applied now. */
  takeDue(): DueKeys {
    return this.#blockedKeys.takeDue(this.#limits.batchCommandsMax)
  }

  /** The parked commands that go into one batch, of those that home gave for due keys. */
  takeParked(keys: readonly string[], entries: readonly Entry[]): Command[] {
    const chosen = chooseParked(entries)
    // A suspect is parked without having had its turn, so earlier commands of its key may still wait in memory or in home.
    const taken = chosen[0]?.suspect === true && this.#waitsBefore(chosen[0].position) ? [] : chosen
    const applied = new Set(taken.map(({ key }) => key))
    for (const key of keys) if (!applied.has(key)) this.#blockedKeys.continueOrFree(key)
    return taken.map((entry) => this.#fromHome(entry, 'batch'))
  }

  /** Whether a command before this position may not have been in a batch yet. */
  #waitsBefore(position: number): boolean {
    return (this.#ready.length > 0 || this.#hasUnread) && this.#ready.nextPosition < position
  }

  // The owner tells what became of it.

  /** Home was asked to keep these, and knew the ids of some. `outcomes` are those that it has for them. */
  persisted(commands: readonly Command[], known: readonly KnownId[], outcomes: ReadonlyMap<string, StoredOutcome>): void {
    const knownById = new Map(known.map((each) => [each.id, each]))
    const replies: PendingReply[] = []
    for (const command of commands as readonly CommandState[]) {
      if (command.stage === 'home') this.#spilling -= 1
      const { entry } = command
      const existing = knownById.get(entry.id)
      const outcome = outcomes.get(entry.id)
      if (outcome !== undefined) this.#complete(replies, command, outcome)
      else if (existing !== undefined) this.#handleDuplicate(command, existing)
      else {
        if (command.stage === 'ready') this.admission.ready -= 1
        this.#enterHome(command, entry.suspect)
        if (command.stage === 'home' || command.persistRequested) this.#replyOrAwaitOutcome(command)
      }
    }
    this.callers.sendReplies(replies)
  }

  /** Nobody was told of these, and nothing of them is kept. */
  refuse(commands: readonly Command[], error: HeadraceError): void {
    for (const command of commands as readonly CommandState[]) {
      if (command.stage === 'home' && !command.inHome) this.#spilling -= 1
      command.stage = 'over'
      this.callers.sendReplies([{ waiter: command, reply: this.callers.refusalFor(command, error) }])
      this.callers.refuse(command.entry.id, null, error)
    }
  }

  /** A batch is committed. Returns what callers are told once the caches have dropped what is old. */
  committed(result: BatchResult, ms: number): PendingReply[] {
    const replies: PendingReply[] = []
    const drained = new Set<string>()
    if (result.committed.visible !== null) for (const outcome of outcomesAwaitingVisibility(result)) this.callers.hide(outcome)
    // First, since the command that they stand for may be in the same batch.
    for (const [command, known] of result.duplicatesInHome as ReadonlyMap<CommandState, KnownId>) this.#handleDuplicate(command, known)
    for (const [command, outcome] of result.outcomes as ReadonlyMap<CommandState, StoredOutcome>) {
      if (command.parked) drained.add(command.entry.key)
      this.#leaveHome(command)
      this.#complete(replies, command, outcome)
    }
    for (const { command, entry } of result.parked as readonly { command: CommandState; entry: Entry }[]) {
      if (command.parked) drained.add(entry.key)
      else this.#enterHome(command, true)
      command.entry = entry
      command.stage = 'home'
      this.#replyOrAwaitOutcome(command)
    }
    for (const { key, retryAt } of result.blocked) {
      this.#blockedKeys.block(key, retryAt)
      drained.delete(key)
    }
    for (const retryDecision of result.retryDecisions) if (retryDecision.blocks) this.#blockedKeys.recordCause(retryDecision)
    for (const key of drained) this.#blockedKeys.continueOrFree(key)
    const decided = result.outcomes.size - result.repeated.size
    this.admission.outcomes += decided
    this.admission.events += result.events
    this.admission.deadLettersAdded(result.dead)
    this.admission.recordBatch(decided, ms)
    return replies
  }

  #complete(replies: PendingReply[], command: CommandState, outcome: StoredOutcome): void {
    if (this.callers.isHidden(outcome.id)) return this.#attachToExisting(command)
    command.stage = 'over'
    replies.push(command.replyFor(outcome), ...this.callers.repliesFor(outcome))
  }

  /** Home keeps a command under the id of this one already: this one stands for it, or is refused. */
  #handleDuplicate(command: CommandState, known: KnownId): void {
    if (known.digest === command.entry.digest) return this.#attachToExisting(command)
    command.stage = 'over'
    this.callers.sendReplies([{ waiter: command, reply: idReusedError(command.entry) }])
  }

  /** What home has under its id stands for it. */
  #attachToExisting(command: CommandState): void {
    command.stage = 'over'
    this.#replyOrAwaitOutcome(command)
  }

  /** Home keeps it: its caller hears so, or waits for the outcome by the id. */
  #replyOrAwaitOutcome(command: CommandState): void {
    if (command.persistRequested) this.callers.sendReplies([{ waiter: command, reply: 'kept' }])
    else if (command.caller !== null) this.callers.registerWaiter(command)
  }

  #enterHome(command: CommandState, parked: boolean): void {
    if (!command.inHome) this.admission.adjustInHome(1, command.entry.input.length)
    command.inHome = true
    if (!parked) return
    command.parked = true
    this.admission.parked += 1
    this.#blockedKeys.incrementParked(command.entry.key)
  }

  #leaveHome({ inHome, parked, entry }: CommandState): void {
    if (!inHome) return
    this.admission.adjustInHome(-1, entry.input.length)
    if (!parked) return
    this.admission.parked -= 1
    this.#blockedKeys.decrementParked(entry.key)
  }

  /** A dead letter was parked again in front of its key. */
  deadLetterRedriven(key: string, bytes: number): void {
    this.admission.adjustInHome(1, bytes)
    this.admission.parked += 1
    this.#blockedKeys.incrementParked(key)
  }

  /** A dead letter is gone, and no other blocks its key. */
  unblockKey(key: string): void {
    this.#blockedKeys.block(key, 0)
  }

  /** Refuses everybody who still waits, and whoever comes. What home keeps stays there. */
  close(error: HeadraceError): void {
    this.#blockedKeys.stop()
    this.callers.close(error)
    for (const command of this.#bulkQueue.clear()) this.#refuseBulkLine(command, error)
    for (const commands of this.commandLists) this.refuse([...commands], error)
  }
}
