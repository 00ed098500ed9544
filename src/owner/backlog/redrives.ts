/**
 * Puts dead letters back in front of their keys: one, or many in steps.
 *
 * A step is one commit of home, so a letter is either dead or parked, whenever the
 * owner or the operator is gone. What is parked is applied in batches of its own,
 * in turn with those of live callers (owner/loop.ts). So that they keep their share:
 *
 * - a step is one batch at most, and waits until the step before it is applied;
 * - it takes half of the room that the limits leave at most;
 * - a key gets letters only while nothing of it is parked, since its live commands wait behind them.
 *
 * A key that a dead letter blocks takes any number if that letter is redriven too: the letters
 * before that one must be parked before it, and its redrive is what makes room. Otherwise
 * nothing of the key is applied, so its letters fill half of a limit in all.
 */
import type { Limits } from '../../app/options.ts'
import type { DeadLetter, Home, Redriven } from '../../home/contract.ts'
import type { ListedLetter, RedriveStep } from '../../link/contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { Permits } from '../../std/async/semaphore.ts'
import type { KnownIds } from './id-status.ts'
import type { Loop } from '../loop.ts'
import type { Waiting } from './backlog.ts'

/** Longest wait of a step for the one before it, and the pause between two looks, in milliseconds. */
const appliedMsMax = 1_000
const lookMs = 2
/** Bytes that a step reads beyond batchBytesMax: letters have keys and errors besides their inputs. */
const besidesBytesMax = 1024 ** 2

export class Redrives {
  readonly #limits: Limits
  readonly #waiting: Waiting
  readonly #ids: Pick<KnownIds, 'redrive'>
  readonly #home: Pick<Home, 'letterBytes'>
  readonly #loop: Pick<Loop, 'betweenBatches'>
  readonly #turn = new Permits(1)
  /** Keys that steps have made due, and that were still due at the last look: those of the last step, and older ones. */
  #last: readonly string[] = []
  #older: readonly string[] = []

  constructor(
    limits: Limits,
    waiting: Waiting,
    ids: Pick<KnownIds, 'redrive'>,
    home: Pick<Home, 'letterBytes'>,
    loop: Pick<Loop, 'betweenBatches'>,
  ) {
    this.#loop = loop
    this.#home = home
    this.#limits = limits
    this.#waiting = waiting
    this.#ids = ids
  }

  /** Whatever waits: an operator has named this one. Undefined when there is no such letter. */
  async one(position: number): Promise<Redriven | undefined> {
    return (await this.#redrive([position], () => true))[0]
  }

  async step(letters: readonly ListedLetter[]): Promise<RedriveStep> {
    const startedAt = performance.now()
    await this.#turn.take()
    try {
      await this.#lastApplied(startedAt + appliedMsMax)
      const waitedMs = Math.round(performance.now() - startedAt)
      const room = this.#limits.batchCommandsMax - this.#older.length
      if (room <= 0) return { ends: [], reason: 'The commands that were redriven before are still being applied.', waitedMs }
      const listed = await this.#readable(letters.slice(0, room))
      const choice = new Choice(this.#limits, this.#waiting, listed)
      const positions = listed.map(({ position }) => position)
      const redriven = await this.#redrive(positions, (letter) => choice.takes(letter))
      this.#last = [...new Set(redriven.map(({ key }) => key))]
      return { ends: choice.ends(redriven), reason: choice.reason, waitedMs }
    } finally {
      this.#turn.give()
    }
  }

  /** The first letters, as many as may be read at once; at least one. */
  async #readable(letters: readonly ListedLetter[]): Promise<ListedLetter[]> {
    const sizes = await this.#home.letterBytes(letters.map(({ position }) => position))
    let room = this.#limits.batchBytesMax + besidesBytesMax
    return letters.filter(({ position }) => {
      const fits = room > 0
      room -= sizes.get(position) ?? 0
      return fits
    })
  }

  /** A key that live callers keep busy may be due for long: it is waited for once, and then only counted. */
  async #lastApplied(until: number): Promise<void> {
    const isDue = (key: string): boolean => this.#waiting.stateOf(key) === 'due'
    while (this.#last.some(isDue) && performance.now() < until && this.#waiting.callers.closed === null) await pause(lookMs)
    this.#older = [...new Set([...this.#older, ...this.#last])].filter(isDue)
    this.#last = []
  }

  #redrive(positions: readonly number[], wanted: (letter: DeadLetter) => boolean): Promise<Redriven[]> {
    return this.#loop.betweenBatches(async () => {
      const bytes = new Map<number, number>()
      const redriven = await this.#ids.redrive(positions, (letter) => {
        bytes.set(letter.position, letter.input.length)
        return wanted(letter)
      })
      this.#waiting.load.raised(redriven.length)
      for (const { position, key, known, blocked } of redriven) {
        if (known === undefined) this.#waiting.redriven(key, bytes.get(position) ?? 0)
        if (blocked) this.#waiting.dropped(key)
      }
      return redriven
    })
  }
}

/** Which letters one step takes. It is asked in order of position. */
class Choice {
  reason: string | null = null
  readonly #limits: Limits
  readonly #waiting: Waiting
  /** By position. */
  readonly #listed: ReadonlyMap<number, ListedLetter>
  readonly #takenOfKey = new Map<string, number>()
  readonly #laterKeys = new Set<string>()
  readonly #later = new Set<number>()
  #taken = 0
  #bytes = 0
  /** The position of the first letter that does not fit into the step. */
  #end = Number.POSITIVE_INFINITY

  constructor(limits: Limits, waiting: Waiting, listed: readonly ListedLetter[]) {
    this.#limits = limits
    this.#waiting = waiting
    this.#listed = new Map(listed.map((letter) => [letter.position, letter]))
  }

  takes(letter: DeadLetter): boolean {
    const { position, key, input, diedAt } = letter
    if (position > this.#end || this.#listed.get(position)?.diedAt !== diedAt) return false
    if (this.#taken > 0 && this.#bytes + input.length > this.#limits.batchBytesMax) {
      this.#end = position
      return false
    }
    const reason = this.#laterKeys.has(key) ? this.reason : this.#whyLater(letter)
    if (reason !== null) {
      this.reason = reason
      this.#laterKeys.add(key)
      this.#later.add(position)
      return false
    }
    this.#takenOfKey.set(key, (this.#takenOfKey.get(key) ?? 0) + 1)
    this.#taken += 1
    this.#bytes += input.length
    return true
  }

  ends(redriven: readonly Redriven[]): RedriveStep['ends'] {
    const ends = new Map(redriven.map(({ position, known }) => [position, known === undefined ? 'queued' : 'dropped'] as const))
    return [...this.#listed.keys()]
      .filter((position) => position < this.#end)
      .map((position) => ends.get(position) ?? (this.#later.has(position) ? 'later' : 'gone'))
  }

  #whyLater({ position, key, input, blocks }: DeadLetter): string | null {
    const { keyParkedMax, waitingCommandsMax, waitingBytesMax } = this.#limits
    const { load } = this.#waiting
    const state = this.#waiting.stateOf(key)
    if (state === 'held' && (blocks || this.#listed.get(position)?.frees === true)) return null
    if (state !== 'held' && (state !== 'free' || (this.#takenOfKey.get(key) ?? 0) * 2 >= keyParkedMax))
      return `Commands of the key ${JSON.stringify(key)} are parked. The key's dead letters are not redriven until the parked commands are applied.`
    const waiting = load.inHome + load.inQueue
    // What stays parked must not take half of the rest again in each step.
    const weight = state === 'held' ? 2 : 1
    const isOverHalf =
      (this.#taken + 1) * 2 > waitingCommandsMax - waiting * weight ||
      (this.#bytes + input.length) * 2 > waitingBytesMax - load.bytesInHome * weight
    if (isOverHalf && waiting + this.#taken > 0)
      return `${waiting} commands (${load.bytesInHome} bytes) are waiting; waitingCommandsMax is ${waitingCommandsMax}, waitingBytesMax ${waitingBytesMax}.`
    return load.refusal(input.length)?.message ?? null
  }
}
