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
import type { Accepted, Checked } from '../admission/validate.ts'
import { Load } from '../admission/admission-control.ts'
import { type BatchResult, outcomesToShow } from '../batch/batch.ts'
import { type Blocked, BlockedKeys, chooseParked, type Due, type KeyState } from './blocked-keys.ts'
import { type Answer, Callers } from './callers.ts'
import { type Command, CommandState, entryOf } from '../command.ts'
import { Crowd, crowded } from '../admission/load-shedder.ts'
import { Gate, isItsOwn } from '../admission/bulk-queue.ts'
import { idReused } from '../outcome.ts'
import { Ready, type Wanted } from './ready-queue.ts'

export interface WaitingStart {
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

export class Waiting {
  readonly load: Load
  readonly callers: Callers
  readonly #limits: Limits
  readonly #commands: ReadonlyMap<string, AnyCommand>
  readonly #gate: Gate<CommandState>
  readonly #crowd: Crowd
  readonly #ready: Ready
  readonly #keys: BlockedKeys
  /** On their way to home. */
  #toKeep: CommandState[] = []
  /** How many of those are nowhere else. */
  #spilling = 0
  /** Position of the first suspect among them: its key is not blocked yet, so nothing behind it may go into a batch. */
  #suspectAt = Number.POSITIVE_INFINITY
  /** The commands of the last batch, and those that home was asked to keep last. */
  #batch: readonly CommandState[] = []
  #keeping: readonly CommandState[] = []
  /** The highest position given out. */
  position: number
  /** Whether home may keep commands past those in memory. */
  #unread: boolean
  #wake: (() => void) | null = null

  constructor({ limits, commands, firstPosition, counts, blocked, tookOver = false }: WaitingStart) {
    this.#limits = limits
    this.#commands = commands
    this.#crowd = new Crowd(tookOver)
    this.#ready = new Ready(limits)
    this.load = new Load(limits, counts)
    this.#gate = new Gate(limits.expectedWaitMsMax)
    this.callers = new Callers(this.load)
    this.position = firstPosition - 1
    this.#unread = counts.waiting > counts.parked
    this.#keys = new BlockedKeys(limits, blocked, () => this.wake())
  }

  /** Whether a command waits here under this id, or is being applied. (Home is asked for those that it keeps.) */
  has(id: string): boolean {
    // First what is found by the id: what is in memory is walked through only for the rest.
    if (this.isAwaited(id)) return true
    for (const commands of this.everywhere)
      for (const { entry, stage, inHome } of commands) if (entry.id === id && !inHome && stage !== 'over') return true
    return false
  }

  /** The part of `has` that needs no walk through memory: a caller waits under this id, at the gate or by the id. */
  isAwaited(id: string): boolean {
    return this.callers.has(id) || this.#gate.has(id)
  }

  /** Every command that was let in; some twice, and some that have their end. */
  get everywhere(): readonly Iterable<CommandState>[] {
    return [this.#batch, this.#keeping, this.#ready, this.#toKeep]
  }

  /** Whether home may keep commands that are to be applied, and are not in memory. */
  get hasMore(): boolean {
    return this.#unread || this.#keys.anyDue
  }

  isBlocked(key: string): boolean {
    return this.#keys.has(key)
  }

  /** Returns 'key-blocked' if the key's parked commands and `queued` more have reached keyParkedMax, and otherwise null. */
  keyRefusal(key: string, queued: number): HeadraceError | null {
    return this.#keys.refusal(key, queued)
  }

  stateOf(key: string): KeyState {
    return this.#keys.stateOf(key)
  }

  blocked(): Iterable<Blocked> {
    return this.#keys.all()
  }

  // Commands come in.

  /** Takes a checked command. Throws 'key-blocked', 'overloaded', 'queue-full' and 'queue-slow', each with a pause, and what it was closed with. */
  add(checked: Checked, message: CommandMessage, caller: Caller): Taken {
    if (this.callers.closed !== null) throw this.callers.closed
    const { again, patient, prompt, input } = message
    // What is sent again may have been applied, and came before all that waits at the gate.
    const refusal = again ? null : this.#refusal(checked.key, input.length)
    const waits = patient && !again && (refusal === null ? !this.#gate.isEmpty : !isItsOwn(refusal))
    if (waits ? this.#gate.isFull : refusal !== null) throw refusal ?? crowded
    if (!waits) this.position += 1
    const command = new CommandState(entryOf(checked, message, this.position), checked.command, checked, caller, 'gate', this.#onKeep)
    if (waits) this.#gate.push(command)
    else this.#admit(command)
    if (again) this.callers.resent.add(command)
    else if (prompt) this.#crowd.join(command)
    return command
  }

  /** Takes a command that the queue in front of the path has delivered. That queue keeps it until its caller hears of it. */
  deliver(checked: Checked | Accepted, message: CommandMessage, caller: Caller): void {
    this.position += 1
    const given = 'value' in checked ? checked : null
    const command = new CommandState(entryOf(checked, message, this.position), checked.command, given, caller, 'gate', this.#onKeep)
    command.inHome = false
    command.delivered = true
    this.#admit(command)
    // Its caller wants to know it in home, and does not ask to have it there.
    command.keepAsked = true
  }

  /** How many commands may be delivered now: none while home has commands that were accepted before. */
  get room(): number {
    return this.#unread ? 0 : this.#ready.room
  }

  #admit(command: CommandState): void {
    const { suspect, input } = command.entry
    this.load.callers += 1
    // What the queue has delivered stays in memory: after a crash it comes again, and must not come behind a later one that home has.
    if (!suspect && (command.delivered || (!this.#unread && this.#ready.hasRoom(input.length)))) {
      this.#push(command)
      if (command.keepAsked) this.#toKeep.push(command)
    } else {
      if (suspect) this.#suspectAt = Math.min(this.#suspectAt, command.entry.position)
      else this.#unread = true
      command.stage = 'home'
      this.#spilling += 1
      this.#toKeep.push(command)
    }
    this.wake()
  }

  #push(command: CommandState): void {
    command.stage = 'ready'
    this.#ready.push(command)
    if (!command.inHome) this.load.ready += 1
  }

  #refusal(key: string, bytes: number): HeadraceError | null {
    return this.#keys.refusal(key) ?? this.load.refusal(bytes)
  }

  /** Lets those in who wait at the gate, as far as there is room. */
  openGate(): void {
    const refusalOf = ({ entry }: Command): HeadraceError | null => this.#refusal(entry.key, entry.input.length)
    this.#gate.open(refusalOf, (command, refusal) => {
      if (refusal !== null) return this.#turnAway(command, refusal)
      this.position += 1
      command.entry = { ...command.entry, position: this.position }
      this.#admit(command)
    })
  }

  /** From the gate, where callers are not counted. */
  #turnAway(command: CommandState, error: HeadraceError): void {
    this.load.callers += 1
    this.refuse([command], error)
  }

  readonly #onKeep = (command: CommandState): void => {
    const { stage, inHome, caller, entry } = command
    if (stage === 'ready' && !inHome) {
      this.#toKeep.push(command)
      this.wake()
    } else if (stage === 'over') {
      // Home has another one under its id, and its caller waited for that outcome until now.
      if (caller !== null && this.callers.unawait(entry.id, caller)) caller.kept()
    } else if (inHome) this.#letWait(command)
  }

  // The owner takes work out.

  /** Resolves when there is something to do. */
  work(): Promise<void> {
    if (this.#ready.length > 0 || this.#toKeep.length > 0 || this.hasMore) return Promise.resolve()
    return new Promise((resolve) => (this.#wake = resolve))
  }

  /** Ends a wait for work. */
  wake(): void {
    this.#wake?.()
    this.#wake = null
  }

  /** Commands that are to be refused, since too many callers wait. */
  tooMany(): readonly Command[] {
    return this.#crowd.tooMany(this.load.inFront, this.#limits.batchCommandsMax)
  }

  /** All that was taken since `tooMany` is through. `hasFailed`: the storage has not taken the last write. */
  turnEnded(hasFailed: boolean): void {
    this.#crowd.turnEnded(this.#batch.length, hasFailed)
  }

  /** The next commands in order, up to the limits of a batch; at least one if there is one. */
  takeBatch(): Command[] {
    const { batchCommandsMax, batchBytesMax } = this.#limits
    const taken: CommandState[] = []
    let bytes = 0
    for (let next = this.#ready.peek(); next !== undefined; next = this.#ready.peek()) {
      const size = next.entry.input.length
      const isFull = taken.length > 0 && (taken.length === batchCommandsMax || bytes + size > batchBytesMax)
      if (next.entry.position > this.#suspectAt || (isFull && next.stage === 'ready')) break
      this.#ready.shift()
      if (!next.inHome) this.load.ready -= 1
      if (next.stage !== 'ready') continue
      bytes += size
      next.stage = 'batch'
      this.#crowd.taken = next.entry.position
      taken.push(next)
    }
    this.#batch = taken
    return taken
  }

  /**
   * Commands to put into home now, in order of position. Of several commands with one id, the first is taken, so that
   * the id keeps its place in the order of its key. Commands of a batch are left out, because its commit stores them.
   */
  takeToKeep(): readonly Command[] {
    const byId = new Map<string, CommandState>()
    const later: CommandState[] = []
    const commands = [...this.#ready.before(this.#toKeep), ...this.#toKeep].sort((a, b) => a.entry.position - b.entry.position)
    for (const command of new Set(commands)) {
      if (command.inHome || (command.stage !== 'ready' && command.stage !== 'home')) continue
      if (byId.has(command.entry.id)) later.push(command)
      else byId.set(command.entry.id, command)
    }
    this.#toKeep = later
    this.#suspectAt = later.find(({ entry }) => entry.suspect)?.entry.position ?? Number.POSITIVE_INFINITY
    this.#keeping = [...byId.values()]
    return this.#keeping
  }

  /** What to read back from home: null while nothing is unread, or memory is more than half full. */
  toRead(): Wanted | null {
    return this.#unread ? this.#ready.wanted : null
  }

  /** What was read back. */
  read(entries: readonly Entry[]): void {
    for (const entry of entries) this.#push(this.#fromHome(entry, 'ready'))
    if (entries.length === 0 && this.#spilling === 0) this.#unread = false
  }

  #fromHome(entry: Entry, stage: 'ready' | 'batch'): CommandState {
    const command = new CommandState(entry, this.#commands.get(entry.command) ?? null, null, null, stage, this.#onKeep)
    command.parked = stage === 'batch'
    return command
  }

  /** Keys whose parked commands are to be applied now. */
  takeDue(): Due {
    return this.#keys.takeDue(this.#limits.batchCommandsMax)
  }

  /** The parked commands that go into one batch, of those that home gave for due keys. */
  takeParked(keys: readonly string[], entries: readonly Entry[]): Command[] {
    const chosen = chooseParked(entries)
    // A suspect is parked without having had its turn, so earlier commands of its key may still wait in memory or in home.
    const taken = chosen[0]?.suspect === true && this.#waitsBefore(chosen[0].position) ? [] : chosen
    const applied = new Set(taken.map(({ key }) => key))
    for (const key of keys) if (!applied.has(key)) this.#keys.goOn(key)
    return taken.map((entry) => this.#fromHome(entry, 'batch'))
  }

  /** Whether a command before this position may not have been in a batch yet. */
  #waitsBefore(position: number): boolean {
    return (this.#ready.length > 0 || this.#unread) && this.#ready.nextPosition < position
  }

  // The owner tells what became of it.

  /** Home was asked to keep these, and knew the ids of some. `outcomes` are those that it has for them. */
  kept(commands: readonly Command[], known: readonly KnownId[], outcomes: ReadonlyMap<string, StoredOutcome>): void {
    const knownById = new Map(known.map((each) => [each.id, each]))
    const answers: Answer[] = []
    for (const command of commands as readonly CommandState[]) {
      if (command.stage === 'home') this.#spilling -= 1
      const { entry } = command
      const before = knownById.get(entry.id)
      const outcome = outcomes.get(entry.id)
      if (outcome !== undefined) this.#decided(answers, command, outcome)
      else if (before !== undefined) this.#follow(command, before)
      else {
        if (command.stage === 'ready') this.load.ready -= 1
        this.#enterHome(command, entry.suspect)
        if (command.stage === 'home' || command.keepAsked) this.#letWait(command)
      }
    }
    this.callers.tell(answers)
  }

  /** Nobody was told of these, and nothing of them is kept. */
  refuse(commands: readonly Command[], error: HeadraceError): void {
    for (const command of commands as readonly CommandState[]) {
      if (command.stage === 'home' && !command.inHome) this.#spilling -= 1
      command.stage = 'over'
      this.callers.tell([{ to: command, told: this.callers.refusalFor(command, error) }])
      this.callers.refuse(command.entry.id, null, error)
    }
  }

  /** A batch is committed. Returns what callers are told once the caches have dropped what is old. */
  committed(result: BatchResult, ms: number): Answer[] {
    const answers: Answer[] = []
    const drained = new Set<string>()
    if (result.committed.shown !== null) for (const outcome of outcomesToShow(result)) this.callers.hide(outcome)
    // First, since the command that they stand for may be in the same batch.
    for (const [command, known] of result.elsewhere as ReadonlyMap<CommandState, KnownId>) this.#follow(command, known)
    for (const [command, outcome] of result.outcomes as ReadonlyMap<CommandState, StoredOutcome>) {
      if (command.parked) drained.add(command.entry.key)
      this.#leaveHome(command)
      this.#decided(answers, command, outcome)
    }
    for (const { command, entry } of result.parked as readonly { command: CommandState; entry: Entry }[]) {
      if (command.parked) drained.add(entry.key)
      else this.#enterHome(command, true)
      command.entry = entry
      command.stage = 'home'
      this.#letWait(command)
    }
    for (const { key, retryAt } of result.blocked) {
      this.#keys.block(key, retryAt)
      drained.delete(key)
    }
    for (const verdict of result.verdicts) if (verdict.blocks) this.#keys.explain(verdict)
    for (const key of drained) this.#keys.goOn(key)
    const decided = result.outcomes.size - result.repeated.size
    this.load.outcomes += decided
    this.load.events += result.events
    this.load.buried(result.dead)
    this.load.served(decided, ms)
    return answers
  }

  #decided(answers: Answer[], command: CommandState, outcome: StoredOutcome): void {
    if (this.callers.hides(outcome.id)) return this.#stand(command)
    command.stage = 'over'
    answers.push(command.answer(outcome), ...this.callers.answersTo(outcome))
  }

  /** Home keeps a command under the id of this one already: this one stands for it, or is refused. */
  #follow(command: CommandState, known: KnownId): void {
    if (known.digest === command.entry.digest) return this.#stand(command)
    command.stage = 'over'
    this.callers.tell([{ to: command, told: idReused(command.entry) }])
  }

  /** What home has under its id stands for it. */
  #stand(command: CommandState): void {
    command.stage = 'over'
    this.#letWait(command)
  }

  /** Home keeps it: its caller hears so, or waits for the outcome by the id. */
  #letWait(command: CommandState): void {
    if (command.keepAsked) this.callers.tell([{ to: command, told: 'kept' }])
    else if (command.caller !== null) this.callers.follow(command)
  }

  #enterHome(command: CommandState, parked: boolean): void {
    if (!command.inHome) this.load.kept(1, command.entry.input.length)
    command.inHome = true
    if (!parked) return
    command.parked = true
    this.load.parked += 1
    this.#keys.parkMore(command.entry.key)
  }

  #leaveHome({ inHome, parked, entry }: CommandState): void {
    if (!inHome) return
    this.load.kept(-1, entry.input.length)
    if (!parked) return
    this.load.parked -= 1
    this.#keys.parkedLess(entry.key)
  }

  /** A dead letter was parked again in front of its key. */
  redriven(key: string, bytes: number): void {
    this.load.kept(1, bytes)
    this.load.parked += 1
    this.#keys.parkMore(key)
  }

  /** A dead letter is gone, and no other blocks its key. */
  dropped(key: string): void {
    this.#keys.block(key, 0)
  }

  /** Refuses everybody who still waits, and whoever comes. What home keeps stays there. */
  close(error: HeadraceError): void {
    this.#keys.stop()
    this.callers.close(error)
    for (const command of this.#gate.clear()) this.#turnAway(command, error)
    for (const commands of this.everywhere) this.refuse([...commands], error)
  }
}
