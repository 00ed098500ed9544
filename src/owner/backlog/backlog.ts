/**
 * The backlog: every command that has been accepted and has no outcome yet, in order. Only this object changes the
 * state of a command.
 *
 * A request that does not fit into the next batch first waits in `admission/waiting-room.ts`. It is accepted, and gets
 * its position, when it leaves the room.
 *
 * A command normally goes straight from memory to its batch, and is first written to disk by the commit of that batch.
 * A command is persisted in home earlier if it does not fit in memory, or if its caller is to get a 202 response.
 * Commands are applied in order of position. So while home has commands that have not been read back into memory, all
 * new commands also go through home.
 *
 * A failed command is parked in home until its next attempt, and all later commands of its key are parked behind it.
 * When the retry is due, the parked commands are read from home and applied in order, in separate batches. The key is
 * unblocked when no parked command is left, so a later command never overtakes a retry.
 */
import type { AnyCommand } from '../../app/command.ts'
import type { Limits } from '../../app/options.ts'
import type { BlockedKey, Entry, HomeCounts, KnownId, LiveCounts, StoredOutcome } from '../../home/contract.ts'
import type { Partition } from '../../home/partition-contract.ts'
import type { Caller, CommandMessage, Taken } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { AcceptedCommand, ValidatedCommand } from '../admission/validate.ts'
import { AdmissionControl } from '../admission/admission-control.ts'
import { type BatchResult, outcomesAwaitingVisibility } from '../batch/batch.ts'
import { type BlockedKeyInfo, BlockedKeys, type DueKeys, type KeyState } from './blocked-keys.ts'
import { type PendingReply, WaitingCallers } from './waiting-callers.ts'
import { type CallerRequests, type Command, CommandState, entryOf } from '../command-state.ts'
import { WaitingRoom } from '../admission/waiting-room.ts'
import { BulkQueue, bulkQueueFullError, isCommandSpecific } from '../admission/bulk-queue.ts'
import { SuspectGroups } from '../failures/suspect-groups.ts'
import { idReusedError } from '../outcome.ts'
import { ReadyQueue, type ReadRange } from './ready-queue.ts'

export interface BacklogOptions {
  readonly limits: Limits
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly firstPosition: number
  readonly partition?: Pick<Partition, 'index' | 'count'> | undefined
  readonly counts: HomeCounts
  readonly liveCounts: LiveCounts
  readonly suspects?: SuspectGroups
  readonly blocked: readonly BlockedKey[]
}

/** An append is larger than a batch, because a burst must be stored faster than it can be applied. */
const appendCommandsMax = 2_048

const callerLeftError = new HeadraceError('wait-aborted', 'The caller left before the command was accepted.')

/**
 * Returns as many of the first commands as fit into one append to home, and at least one. The size is limited because a
 * database driver holds several copies of an append in memory, and needs it as a single string.
 */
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
  readonly callers: WaitingCallers
  /** Called for a request that leaves the waiting room without being accepted, unless it was resent after a change of owner. */
  onDropped: (entry: Entry) => void = () => {}
  readonly #limits: Limits
  readonly #commands: ReadonlyMap<string, AnyCommand>
  readonly #bulkQueue: BulkQueue<CommandState>
  readonly #room: WaitingRoom
  readonly #ready: ReadyQueue
  readonly #blockedKeys: BlockedKeys
  readonly #suspects: SuspectGroups
  #toPersist: CommandState[] = []
  /** The number of commands on their way to home, which are neither persisted nor in the ready queue. */
  #spilling = 0
  /**
   * Until a suspect is persisted, its key is not blocked, and later commands of that key could overtake it. So no
   * command may enter a batch from behind the first suspect that is waiting to be persisted.
   */
  #firstSuspectPosition = Number.POSITIVE_INFINITY
  /** The commands of the most recent batch, and the commands that were most recently passed to home to be persisted. */
  #batch: readonly CommandState[] = []
  #persisting: readonly CommandState[] = []
  position: number
  readonly #positionStep: number
  /** True if home may have waiting commands that have not been read into memory. They come after the commands in memory. */
  #hasUnread: boolean
  #wake: (() => void) | null = null

  constructor({ limits, commands, firstPosition, partition, counts, liveCounts, suspects, blocked }: BacklogOptions) {
    this.#limits = limits
    this.#commands = commands
    this.#ready = new ReadyQueue(limits)
    this.admission = new AdmissionControl(limits, counts, liveCounts)
    this.#room = new WaitingRoom(limits, this.admission)
    this.#bulkQueue = new BulkQueue(limits.expectedWaitMsMax)
    this.callers = new WaitingCallers(this.admission)
    // A partition uses only the positions that leave its index when divided by the count. So positions are unique in the app.
    const { index, count } = partition ?? { index: 0, count: 1 }
    this.position = Math.ceil((firstPosition - 1) / count) * count + index
    this.#positionStep = count
    this.#hasUnread = counts.waiting > counts.parked
    this.#blockedKeys = new BlockedKeys(limits, blocked, () => this.wake())
    this.#suspects = suspects ?? new SuspectGroups()
  }

  /** Assigns a position, for a command or as the number of a follow-up. */
  nextPosition(): number {
    this.position += this.#positionStep
    return this.position
  }

  /** Returns the accepted and unfinished commands in memory that home does not store, and that pass the test. */
  entriesInMemory(test: (entry: Entry) => boolean): Entry[] {
    const found: Entry[] = []
    for (const commands of this.commandLists)
      for (const { entry, stage, inHome } of commands) if (!inHome && stage !== 'over' && stage !== 'room' && test(entry)) found.push(entry)
    return found
  }

  /** Checks the bulk queue and the index of waiting callers. Does not scan the commands in memory. */
  isAwaited(id: string): boolean {
    return this.callers.has(id) || this.#bulkQueue.has(id)
  }

  /** The lists that hold the commands in memory. A command may appear twice, and some of the commands have already finished. */
  get commandLists(): readonly Iterable<CommandState>[] {
    return [this.#batch, this.#persisting, this.#ready, this.#toPersist, this.#room]
  }

  get room(): Pick<WaitingRoom, 'size' | 'oldestMs'> {
    return this.#room
  }

  /** True if home may store commands that are ready to be applied and are not in memory. */
  get hasMore(): boolean {
    return this.#hasUnread || this.#blockedKeys.hasDueKeys
  }

  get heldKeyCount(): number {
    return this.#blockedKeys.heldCount
  }

  isBlocked(key: string): boolean {
    return this.#blockedKeys.has(key)
  }

  /** Returns 'key-blocked' if the key's parked commands and those in the command queue (`queued`) have reached `keyParkedMax`. */
  keyRefusal(key: string, queued: number): HeadraceError | null {
    return this.#blockedKeys.refusal(key, queued)
  }

  /** Returns the time of a blocked key's next attempt. Returns null if a dead letter blocks the key, and undefined if the key is free. */
  retryAtOf(key: string): number | null | undefined {
    return this.#blockedKeys.retryAtOf(key)
  }

  keyStateOf(key: string): KeyState {
    return this.#blockedKeys.stateOf(key)
  }

  blocked(): Iterable<BlockedKeyInfo> {
    return this.#blockedKeys.all()
  }

  /**
   * Throws 'key-blocked', 'overloaded', 'queue-full' or 'queue-slow', each with a retry delay. After `close`, throws
   * the error that the backlog was closed with.
   */
  add(checked: ValidatedCommand, message: CommandMessage, caller: Caller): Taken {
    if (this.callers.closed !== null) throw this.callers.closed
    const { again, patient, prompt } = message
    const entry = entryOf(checked, message, 0)
    const mustWait = prompt && (this.#room.size > 0 || this.admission.batchesAhead >= 1)
    // A resent command skips the capacity and blocked-key checks, because it may already have been applied. It also
    // skips the bulk queue, because it is older than all lines there.
    const refusal = again ? null : this.#refusal(entry)
    const mustQueue = patient && !again && (refusal === null ? !this.#bulkQueue.isEmpty : !isCommandSpecific(refusal))
    if (mustQueue ? this.#bulkQueue.isFull : refusal !== null) throw refusal ?? bulkQueueFullError
    if (!again && !patient) this.#bulkQueue.refuseOvertaking(entry.key)
    // The edges limit the lines of bulk requests. A line that waited for room would hold up the lines of all other keys.
    if (!again && !patient && (mustWait || this.#room.hasKey(entry.key))) {
      const roomRefusal = this.#room.refusal(entry, entry.input.length, mustWait ? (checked.command.options.priority ?? 'normal') : null)
      if (roomRefusal !== null) throw roomRefusal
    }
    const command = new CommandState(entry, checked.command, checked, caller, 'gate', this.#callerRequests)
    if (again) this.callers.resent.add(command)
    if (mustQueue) this.#bulkQueue.push(command)
    else this.#admit(command, mustWait)
    return command
  }

  /** The command queue retains the message until `caller` has received a reply. */
  deliver(checked: ValidatedCommand | AcceptedCommand, message: CommandMessage, caller: Caller): void {
    this.nextPosition()
    const validated = 'value' in checked ? checked : null
    const command = new CommandState(
      entryOf(checked, message, this.position),
      checked.command,
      validated,
      caller,
      'gate',
      this.#callerRequests,
    )
    command.inHome = false
    command.delivered = true
    this.admission.callers += 1
    this.#enqueue(command)
    // With this flag, the caller is notified if the command is ever persisted. If it were set earlier, `#enqueue` would
    // persist the command.
    command.persistRequested = true
  }

  /**
   * A due follow-up is durable, because its row stays in home until a commit applies the command or stores it. If
   * `mustPersist` is true, the command is stored in home before its batch begins.
   */
  addFollowUp(entryAt: (position: number) => Entry, checked: ValidatedCommand | null, mustPersist: boolean): void {
    const entry = entryAt(this.nextPosition())
    const command = new CommandState(entry, this.#commands.get(entry.command) ?? null, checked, null, 'gate', this.#callerRequests)
    command.inHome = false
    command.persistRequested = mustPersist
    this.#enqueue(command)
  }

  /** True while commands wait in home that have not been read back into memory. New commands then go through home too. */
  get isSpilling(): boolean {
    return this.#hasUnread
  }

  get isIdle(): boolean {
    return this.#wake !== null
  }

  /** The number of commands that a command queue or a log may deliver now. It is zero while the backlog is spilling. */
  get freeCapacity(): number {
    return this.#hasUnread ? 0 : this.#ready.freeCapacity
  }

  /** A command of any kind joins the waiting room if requests for its key are there, so that it does not overtake them. */
  #admit(command: CommandState, mustWait = false): void {
    const { key, input, suspect } = command.entry
    this.admission.callers += 1
    if (!mustWait && !this.#room.hasKey(key)) return this.#accept(command)
    if (suspect || !this.#room.hasCapacity(input.length)) {
      for (const earlier of this.#room.takeKey(key)) this.#accept(earlier)
      return this.#accept(command)
    }
    command.stage = 'room'
    this.#room.add(command)
    this.wake()
  }

  #accept(command: CommandState): void {
    command.entry = { ...command.entry, position: this.nextPosition() }
    this.#enqueue(command)
  }

  /**
   * Fills the next batch from the waiting room. If accepted commands already fill it, the room gets half of the owner's
   * rate, so that a stream of commands that bypass the room cannot starve it.
   */
  acceptFromRoom(): void {
    if (this.#room.size === 0) return
    for (const command of this.#room.take(Math.max(0.5, 1 - this.admission.batchesAhead))) this.#accept(command)
  }

  /** Refuses and returns the requests that have been in the waiting room for longer than its limit. */
  refuseOverdue(error: HeadraceError): readonly Command[] {
    const overdue = this.#room.overdue()
    this.refuse(overdue, error)
    return overdue
  }

  #enqueue(command: CommandState): void {
    const { suspect, input, followUp } = command.entry
    // A command from the command queue stays in memory instead of being stored in home. If only some of these commands were
    // stored, a crash could change their order: the queue would redeliver an earlier command after a later one was read from
    // home.
    // A follow-up never starts the spilling, because commands from the queue would overtake it. Follow-ups arrive more slowly than
    // batches take them, so they cannot fill the memory.
    const fits = !this.#hasUnread && (followUp !== undefined || this.#ready.hasCapacity(input.length))
    if (!suspect && (command.delivered || fits)) {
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
    if (!command.inHome) this.admission.adjustReady(1, command.entry.input.length)
  }

  #refusal({ key, input }: Entry): HeadraceError | null {
    return this.#blockedKeys.refusal(key) ?? this.admission.refusal(input.length)
  }

  drainBulkQueue(): void {
    const refusalOf = ({ entry }: Command): HeadraceError | null => this.#refusal(entry)
    this.#bulkQueue.drain(refusalOf, (command, refusal) => {
      if (refusal === null) this.#admit(command)
      else this.#refuseBulkLine(command, refusal)
    })
  }

  /** The caller of a queued line is not yet counted as in flight, so it is counted here before the reply decrements the count. */
  #refuseBulkLine(command: CommandState, error: HeadraceError): void {
    this.admission.callers += 1
    this.refuse([command], error)
  }

  readonly #callerRequests: CallerRequests = {
    keep: (command) => this.#onPersistRequest(command),
    leave: (command) => (command.stage === 'room' ? this.refuse([command], callerLeftError) : command.keep()),
  }

  #onPersistRequest(command: CommandState): void {
    const { stage, inHome, caller, entry } = command
    if (stage === 'room') this.#room.storeSoon(command)
    else if (stage === 'ready' && !inHome) {
      this.#toPersist.push(command)
      this.wake()
    } else if (stage === 'over') {
      // This command was dropped as a duplicate of a command in home, whose outcome its caller has been waiting for.
      if (caller !== null && this.callers.removeWaiter(entry.id, caller)) caller.kept()
    } else if (inHome) this.#replyOrAwaitOutcome(command)
  }

  waitForWork(): Promise<void> {
    if (this.#ready.length > 0 || this.#toPersist.length > 0 || this.#room.size > 0 || this.hasMore) return Promise.resolve()
    return new Promise((resolve) => (this.#wake = resolve))
  }

  wake(): void {
    this.#wake?.()
    this.#wake = null
  }

  /** True if no command needs anything but its batch. */
  get hasOnlyReady(): boolean {
    return this.#toPersist.length + this.#room.size === 0 && !this.hasMore
  }

  /** Returns the next commands in order, up to the limits of a batch. Returns at least one command if any is ready. */
  nextBatch(commandsMax = this.#limits.batchCommandsMax): Command[] {
    const next: Command[] = []
    let bytes = 0
    for (let index = 0; index < this.#ready.length && next.length < commandsMax; index++) {
      const command = this.#ready.peek(index) as CommandState
      if (command.entry.position > this.#firstSuspectPosition) break
      if (command.stage !== 'ready') continue
      bytes += command.entry.input.length
      if (next.length > 0 && bytes > this.#limits.batchBytesMax) break
      next.push(command)
    }
    return next
  }

  /** Removes and returns the commands of `nextBatch`. Also removes the finished commands around them. */
  takeBatch(commandsMax?: number): Command[] {
    const taken = this.nextBatch(commandsMax) as CommandState[]
    for (const command of taken) command.stage = 'batch'
    for (let next = this.#ready.peek(); next !== undefined && next.stage !== 'ready'; next = this.#ready.peek()) {
      if (next.entry.position > this.#firstSuspectPosition) break
      this.#ready.shift()
      if (!next.inHome) this.admission.adjustReady(-1, next.entry.input.length)
    }
    this.#batch = taken
    return taken
  }

  /**
   * Returns the commands to persist in home now, in order of position. If several commands have the same id, only the
   * first is returned, so that the id keeps its place in the order of its key. Commands in a batch are left out,
   * because the commit of the batch stores them.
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

  /** Returns null if home has nothing left to load, or if the memory for waiting commands is more than half full. */
  nextRead(): ReadRange | null {
    return this.#hasUnread ? this.#ready.nextRead : null
  }

  addFromHome(entries: readonly Entry[]): void {
    for (const entry of entries) this.#push(this.#fromHome(entry, 'ready'))
    if (entries.length === 0 && this.#spilling === 0) this.#hasUnread = false
  }

  #fromHome(entry: Entry, stage: 'ready' | 'batch'): CommandState {
    const command = new CommandState(entry, this.#commands.get(entry.command) ?? null, null, null, stage, this.#callerRequests)
    command.parked = stage === 'batch'
    return command
  }

  takeDue(): DueKeys {
    return this.#blockedKeys.takeDue(this.#limits.batchCommandsMax)
  }

  /** Selects one batch from the parked commands of the keys that are due for a retry. */
  takeParked(keys: readonly string[], entries: readonly Entry[]): Command[] {
    // A suspect is parked without waiting for its turn, so earlier commands of its key may still be waiting in memory or in home.
    const taken = this.#suspects.take(entries, (position) => this.#waitsBefore(position))
    const applied = new Set(taken.map(({ key }) => key))
    for (const key of keys) if (!applied.has(key)) this.#blockedKeys.continueOrFree(key)
    return taken.map((entry) => this.#fromHome(entry, 'batch'))
  }

  /** Whether a command before this position may still be waiting for its first batch. */
  #waitsBefore(position: number): boolean {
    return (this.#ready.length > 0 || this.#hasUnread) && this.#ready.nextPosition < position
  }

  /** `known` lists the ids that home already had, and `outcomes` holds the stored outcomes of those ids. */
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
        if (command.stage === 'ready') this.admission.adjustReady(-1, entry.input.length)
        this.#enterHome(command, entry.suspect)
        if (command.stage === 'home' || command.persistRequested) this.#replyOrAwaitOutcome(command)
      }
    }
    this.callers.sendReplies(replies)
  }

  /** Refuses commands whose callers have had no reply yet. Nothing is stored for these commands. */
  refuse(commands: readonly Command[], error: HeadraceError): void {
    for (const command of commands as readonly CommandState[]) {
      if (command.stage === 'home' && !command.inHome) this.#spilling -= 1
      if (command.stage === 'room') {
        this.#room.delete(command)
        if (!this.callers.resent.has(command)) this.onDropped(command.entry)
      }
      command.stage = 'over'
      this.callers.sendReplies([{ waiter: command, reply: this.callers.refusalFor(command, error) }])
      this.callers.refuse(command.entry.id, null, error)
    }
  }

  /** Records a committed batch. Returns the replies to send to the callers once the caches have dropped the invalidated results. */
  committed(result: BatchResult, ms: number): PendingReply[] {
    const replies: PendingReply[] = []
    const drained = new Set<string>()
    if (result.committed.visible !== null) for (const outcome of outcomesAwaitingVisibility(result)) this.callers.hide(outcome)
    // Handle duplicates first, because the original command may be in the same batch.
    for (const [command, known] of result.duplicatesInHome as ReadonlyMap<CommandState, KnownId>) this.#handleDuplicate(command, known)
    for (const [command, outcome] of result.outcomes as ReadonlyMap<CommandState, StoredOutcome>) {
      if (command.parked) drained.add(command.entry.key)
      if (command.parked && command.entry.suspect) this.#suspects.recordOutcome()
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
    this.admission.deadLettersAdded(result.dead)
    this.admission.recordBatch(decided, ms)
    return replies
  }

  #complete(replies: PendingReply[], command: CommandState, outcome: StoredOutcome): void {
    if (this.callers.isHidden(outcome.id)) return this.#attachToExisting(command)
    command.stage = 'over'
    replies.push(command.replyFor(outcome), ...this.callers.repliesFor(outcome))
  }

  /** If the inputs are equal, the caller waits for the command in home. Otherwise the new command is refused. */
  #handleDuplicate(command: CommandState, known: KnownId): void {
    if (known.digest === command.entry.digest) return this.#attachToExisting(command)
    command.stage = 'over'
    this.callers.sendReplies([{ waiter: command, reply: idReusedError(command.entry) }])
  }

  /** Drops a duplicate command, and attaches its caller to the command or outcome that home stores under the same id. */
  #attachToExisting(command: CommandState): void {
    command.stage = 'over'
    this.#replyOrAwaitOutcome(command)
  }

  /**
   * For a command that is stored in home: replies 'kept' if the caller asked for that. Any other caller waits for the
   * outcome by id.
   */
  #replyOrAwaitOutcome(command: CommandState): void {
    if (command.persistRequested) this.callers.sendReplies([{ waiter: command, reply: 'kept' }])
    else if (command.caller !== null) this.callers.registerWaiter(command)
  }

  #enterHome(command: CommandState, parked: boolean): void {
    if (!command.inHome) this.admission.adjustInHome(1, command.entry.input.length)
    command.inHome = true
    if (!parked) return
    command.parked = true
    this.admission.adjustParked(1, command.entry.input.length)
    this.#blockedKeys.incrementParked(command.entry.key)
  }

  #leaveHome({ inHome, parked, entry }: CommandState): void {
    if (!inHome) return
    this.admission.adjustInHome(-1, entry.input.length)
    if (!parked) return
    this.admission.adjustParked(-1, entry.input.length)
    this.#blockedKeys.decrementParked(entry.key)
  }

  /** Records that a redriven dead letter has been parked again, ahead of the later commands of its key. */
  deadLetterRedriven(key: string, bytes: number): void {
    this.admission.adjustInHome(1, bytes)
    this.admission.adjustParked(1, bytes)
    this.#blockedKeys.incrementParked(key)
  }

  /** Called after the key's dead letter has been removed, if no other dead letter blocks the key. */
  unblockKey(key: string): void {
    this.#blockedKeys.block(key, 0)
  }

  /** Leaves the parked commands of a key in home for `retryMaxMs`, unless `unblockKey` is called earlier. */
  pauseKey(key: string): void {
    this.#blockedKeys.block(key, Date.now() + this.#limits.retryMaxMs)
  }

  /** Refuses all waiting callers and all future callers. Commands that are stored in home stay there. */
  close(error: HeadraceError): void {
    this.#blockedKeys.stop()
    this.callers.close(error)
    for (const command of this.#bulkQueue.clear()) this.#refuseBulkLine(command, error)
    for (const commands of this.commandLists) this.refuse([...commands], error)
  }
}
