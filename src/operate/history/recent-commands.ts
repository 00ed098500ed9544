/**
 * Keeps the details of the latest finished commands that their outcomes lack: key, input, caller, cause and latency.
 *
 * Every command passes through here, so adding must cost almost nothing. The texts of a batch are joined into two
 * strings, which are split only for an operator. Keeping the entries themselves would make the garbage collector copy
 * several objects per command. Their texts are also slices of whole frames of the link, whose size no limit here could see.
 */
import type { Entry } from '../../home/contract.ts'
import type { FollowUpOrigin } from '../../home/follow-up-contract.ts'

export type Origin = Pick<FollowUpOrigin, 'cause' | 'dueAt' | 'performed'>

export const performedCharactersMax = 1_000

export interface CommandDetails extends Pick<Entry, 'id' | 'position' | 'key' | 'input' | 'caller' | 'acceptedAt' | 'traceparent'> {
  readonly followUp?: Origin | undefined
}

export interface RecentCommand extends CommandDetails {
  /** The time from acceptance to the outcome. */
  readonly ms: number
}

/** The oldest batch is dropped once the others have this many commands, or while all have more than this many characters. */
const commandsMax = 10_000
const charactersMax = 8 * 1024 ** 2
/** No key, id or JSON text contains this character. */
const separator = '\0'
/** Separates the input from the caller, the trace context and the result of `perform`. No JSON text contains this character. */
const innerSeparator = '\x01'
const textsPerCommand = 2
const numbersPerCommand = 4
/** The ring of the commands' numbers holds `commandsMax` commands and two of the largest batches. */
const ringPlaces = 2 ** 15

interface KeptBatch {
  /** When the batch committed, on the monotonic clock. */
  readonly finishedAt: number
  /** The keys of the commands, each followed by the separator. */
  readonly keys: string
  readonly texts: string
  /** The number of commands that had finished before this batch. */
  readonly first: number
  readonly count: number
  /** The origins of the follow-ups, by their index in the batch. Null if there are none. */
  readonly origins: ReadonlyMap<number, Origin> | null
}

export class RecentCommands {
  /** Oldest first. */
  readonly #batches: KeptBatch[] = []
  /** For each command: its position, its time of acceptance, its latency, and the index of its name. */
  readonly #numbers = new Float64Array(ringPlaces * numbersPerCommand)
  readonly #names: string[] = []
  #nameIndex = 0
  #added = 0
  #characters = 0
  // The commands of the batch that is being added.
  #keys: string[] = []
  #texts: string[] = []
  #origins: Map<number, Origin> | null = null
  /** All commands that have finished after this time are kept. The time is on the monotonic clock. */
  completeSince: number

  constructor(now: number) {
    this.completeSince = now
  }

  /**
   * `endBatch` must follow before anything is read. Without `keepsInput`, the input, the caller and the result of
   * `perform` are not kept.
   */
  add({ id, position, key, input, caller, acceptedAt, traceparent, followUp }: Entry, name: string, ms: number, keepsInput = true): void {
    if (this.#names[this.#nameIndex] !== name) {
      this.#nameIndex = this.#names.indexOf(name)
      if (this.#nameIndex < 0) this.#nameIndex = this.#names.push(name) - 1
    }
    const numbers = this.#numbers
    const at = (this.#added++ % ringPlaces) * numbersPerCommand
    numbers[at] = position
    numbers[at + 1] = acceptedAt
    numbers[at + 2] = ms
    numbers[at + 3] = this.#nameIndex
    let rest = traceparent
    if (followUp !== undefined) {
      const { cause, dueAt, performed } = followUp
      this.#origins ??= new Map()
      this.#origins.set(this.#keys.length, { cause, dueAt })
      if (performed !== undefined) rest = (traceparent ?? '') + innerSeparator + performed.slice(0, performedCharactersMax)
    }
    this.#keys.push(key)
    if (!keepsInput) this.#texts.push(id, '')
    else this.#texts.push(id, caller === '' && rest === undefined ? input : input + innerSeparator + caller + innerSeparator + (rest ?? ''))
  }

  endBatch(finishedAt: number): void {
    const count = this.#keys.length
    if (count === 0) return
    // The empty text also makes `join` copy a single key.
    this.#keys.push('')
    const keys = this.#keys.join(separator)
    const texts = this.#texts.join(separator)
    this.#batches.push({ finishedAt, keys, texts, first: this.#added - count, count, origins: this.#origins })
    this.#characters += keys.length + texts.length
    this.#keys = []
    this.#texts = []
    this.#origins = null
    for (let oldest = this.#batches[0]; oldest !== undefined; oldest = this.#batches[0]) {
      if (this.#added - oldest.first - oldest.count < commandsMax && this.#characters <= charactersMax) return
      this.#batches.shift()
      this.#characters -= oldest.keys.length + oldest.texts.length
      this.completeSince = oldest.finishedAt
    }
  }

  /** The newest is first. */
  latest(limit: number): RecentCommand[] {
    return this.#select(() => () => true, limit)
  }

  /** Of a command that has finished again after a redrive, this returns the last run. */
  at(positions: readonly number[]): Map<number, RecentCommand> {
    const wanted = new Set(positions)
    const found = this.#select((batch) => (index) => wanted.delete(this.#numberAt(batch, index, 0)), wanted.size)
    return new Map(found.map((command) => [command.position, command]))
  }

  /** Returns the commands of a key that have the highest positions before `before`, highest first. */
  withKey(key: string, before: number, limit: number): RecentCommand[] {
    const positions = new Set<number>()
    for (const batch of this.#batches) {
      if (!batch.keys.includes(key + separator)) continue
      for (const [index, each] of keysOf(batch).entries()) if (each === key) positions.add(this.#numberAt(batch, index, 0))
    }
    const chosen = [...positions].filter((position) => position < before).sort((a, b) => b - a)
    return [...this.at(chosen.slice(0, limit)).values()].sort((a, b) => b.position - a.position)
  }

  /** Returns the follow-ups of the command at this position, newest first. */
  sentBy(position: number, limit: number): RecentCommand[] {
    const isSent = (origin: Origin | undefined): boolean =>
      origin !== undefined && 'position' in origin.cause && origin.cause.position === position
    return this.#select(({ origins }) => origins && ((index) => isSent(origins.get(index))), limit)
  }

  /** Returns the follow-ups whose scoped id ends with this id, newest first. */
  followUpsWithId(id: string, limit: number): RecentCommand[] {
    return this.#select(({ origins, texts }) => {
      if (origins === null || !texts.includes(`/${id}${separator}`)) return null
      const split = texts.split(separator)
      return (index) => origins.has(index) && split[index * textsPerCommand]?.endsWith(`/${id}`) === true
    }, limit)
  }

  forEachSince(time: number, visit: (command: string, key: string, ms: number) => void): void {
    for (const batch of this.#batches) {
      if (batch.finishedAt <= time) continue
      const keys = keysOf(batch)
      for (let index = 0; index < keys.length; index++)
        visit(this.#names[this.#numberAt(batch, index, 3)] as string, keys[index] as string, this.#numberAt(batch, index, 2))
    }
  }

  /** Returns the newest commands that pass the test of their batch. A batch without a test is skipped. */
  #select(testOf: (batch: KeptBatch) => ((index: number) => boolean) | null, limit: number): RecentCommand[] {
    const found: RecentCommand[] = []
    for (let at = this.#batches.length - 1; at >= 0 && found.length < limit; at--) {
      const batch = this.#batches[at] as KeptBatch
      const test = testOf(batch)
      let commandAt: ((index: number) => RecentCommand) | undefined
      for (let index = batch.count - 1; test !== null && index >= 0 && found.length < limit; index--)
        if (test(index)) {
          commandAt ??= this.#unpack(batch)
          found.push(commandAt(index))
        }
    }
    return found
  }

  #numberAt({ first }: KeptBatch, index: number, offset: number): number {
    return this.#numbers[((first + index) % ringPlaces) * numbersPerCommand + offset] as number
  }

  #unpack(batch: KeptBatch): (index: number) => RecentCommand {
    const [keys, texts] = [keysOf(batch), batch.texts.split(separator)]
    return (index) => {
      const id = texts[index * textsPerCommand] ?? ''
      const [input = '', caller = '', traceparent, performed] = (texts[index * textsPerCommand + 1] ?? '').split(innerSeparator)
      const [position = 0, acceptedAt = 0, ms = 0] = [0, 1, 2].map((offset) => this.#numberAt(batch, index, offset))
      const origin = batch.origins?.get(index)
      const followUp = origin && { ...origin, performed }
      return { id, position, key: keys[index] ?? '', input, caller, acceptedAt, traceparent: traceparent || undefined, followUp, ms }
    }
  }
}

const keysOf = ({ keys, count }: KeptBatch): string[] => keys.split(separator, count)
