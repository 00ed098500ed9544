/**
 * Collects the events, the follow-ups and the cancelled names of the commands in one attempt of a batch, in the order in
 * which the commands ran. `sendBytesMax` bounds their size for each command, and for the whole batch.
 */
import type { Accepted, AnyCommand } from '../../app/command.ts'
import type { Limits } from '../../app/options.ts'
import { byTenant } from '../../app/routing.ts'
import type { StoredEvent } from '../../home/contract.ts'
import type { Partition } from '../../home/partition-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command-state.ts'
import type { CancelChecker } from '../follow-ups/cancel-sampler.ts'
import { type Sends, sendsOf } from '../follow-ups/send.ts'
import { CommandsFailed, type Failure } from './commands-failed.ts'
import { storedEvents } from './events.ts'
import type { BatchHeartbeat } from './heartbeat.ts'

interface SentMessagesContext {
  readonly limits: Limits
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly partition?: Partition | undefined
  /** Present if the app has several partitions. */
  readonly cancelChecker?: CancelChecker | undefined
  readonly topics: ReadonlySet<string>
  readonly followUps: { now(): number }
  readonly heartbeats: Pick<BatchHeartbeat, 'alive'>
}

interface Sent {
  readonly events: readonly StoredEvent[]
  readonly sends: Sends | null
  /** The names that the command cancels without a routing value. */
  readonly plainCancels: readonly string[]
  readonly bytes: number
}

export class SentMessages {
  readonly #context: SentMessagesContext
  readonly #bytesMax: number
  readonly #byCommand = new Map<Command, Sent>()
  /** For each name, the number of recorded commands that cancel it or send a follow-up under it. */
  readonly #names = new Map<string, number>()
  #bytes = 0
  #hasOverflowed = false

  constructor(context: SentMessagesContext) {
    this.#context = context
    this.#bytesMax = context.limits.sendBytesMax
  }

  /** True if `verify` has something to check. */
  get isUsed(): boolean {
    return this.#byCommand.size > 0 || this.#hasOverflowed
  }

  /** Throws 'send-too-large', or an error of `storedEvents` or `sendsOf`. */
  add(command: Command, decision: Accepted<unknown>): void {
    const { events: emitted = [], send, cancel } = decision
    const hasSends = send !== undefined || cancel !== undefined
    if ((Array.isArray(emitted) && emitted.length === 0 && !hasSends) || this.#hasOverflowed) return
    const { limits, commands, topics, followUps, heartbeats, partition } = this.#context
    const { entry } = command
    const { events, bytes: eventBytes } = storedEvents(entry, emitted, topics, this.#bytesMax, command.definition?.options.partitionBy)
    const beforeValidation = ({ options }: AnyCommand): void => heartbeats.alive(options.timeoutMs ?? limits.handlerTimeoutMs)
    const bytesMax = this.#bytesMax - eventBytes
    const sends = hasSends
      ? sendsOf(entry, decision, { commands, limits, partition, now: followUps.now(), bytesMax, beforeValidation })
      : null
    const bytes = eventBytes + (sends?.bytes ?? 0)
    if (bytes > this.#bytesMax)
      throw new HeadraceError(
        'send-too-large',
        `The follow-ups and events of command '${entry.command}' have more than ${this.#bytesMax} bytes (sendBytesMax).`,
      )
    this.#byCommand.set(command, { events, sends, plainCancels: [...(cancel ?? [])], bytes })
    this.#count(sends, 1)
    this.#bytes += bytes
    this.#hasOverflowed = this.#bytes > this.#bytesMax
  }

  discard(command: Command): void {
    const sent = this.#byCommand.get(command)
    if (sent === undefined) return
    this.#byCommand.delete(command)
    this.#count(sent.sends, -1)
    this.#bytes -= sent.bytes
  }

  #count(sends: Sends | null, change: 1 | -1): void {
    if (sends === null) return
    for (const name of [...sends.cancel, ...sends.followUps.map(({ row }) => row.name)])
      if (name !== undefined) this.#names.set(name, (this.#names.get(name) ?? 0) + change)
  }

  /** Returns true if a recorded command cancels or replaces the follow-up that was stored under this name before the batch. */
  cancels(name: string): boolean {
    return (this.#names.get(name) ?? 0) > 0
  }

  /**
   * Waits for asynchronous schemas. Throws `CommandsFailed` for the commands whose follow-ups they refuse. If the batch
   * as a whole sends too much, throws an error that names no command, so that the batch is split.
   */
  async verify(): Promise<void> {
    if (this.#hasOverflowed) throw new HeadraceError('send-too-large', `A batch sends more than ${this.#bytesMax} bytes (sendBytesMax).`)
    const failures: Failure[] = []
    for (const [command, { sends }] of this.#byCommand) {
      if (sends === null || sends.validations.length === 0) continue
      const error = (await Promise.all(sends.validations)).find((each) => each !== null)
      if (error !== undefined) failures.push({ command, error })
    }
    if (failures.length > 0) throw new CommandsFailed(failures)
  }

  /** Call this right after the commit. */
  checkCancels(): void {
    const { cancelChecker, partition } = this.#context
    if (cancelChecker === undefined || partition === undefined) return
    for (const [{ entry, definition }, { plainCancels: names }] of this.#byCommand) {
      if (names.length === 0) continue
      const isByTenant = definition?.options.partitionBy === byTenant
      cancelChecker.check({ command: entry.command, tenant: entry.tenant, isByTenant, partition: partition.index, names })
    }
  }

  events(): StoredEvent[] {
    return [...this.#byCommand.values()].flatMap(({ events }) => events)
  }

  sends(): Sends[] {
    return [...this.#byCommand.values()].flatMap(({ sends }) => sends ?? [])
  }
}
