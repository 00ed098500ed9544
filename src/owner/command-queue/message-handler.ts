/**
 * Handles each message that the command queue delivers:
 *
 *   a valid command        is added to the backlog
 *   has no message key     is first moved to the partition of its command's key
 *   validation fails       is retried for a limited time, because the failure may be transient
 *   a refused duplicate    is acknowledged if home already has the same command or its outcome
 *   not a command          is moved to the dead letters of the queue
 */
import type { Definition } from '../../app/definition.ts'
import type { CommandMessage } from '../../link/contract.ts'
import { messageBytesLimit, type QueueMessage, type QueueTopic } from '../../components/queue/contract.ts'
import { checkQueueLimits } from '../../components/queue/options.ts'
import { partitionOfKey } from '../../components/queue/partition.ts'
import { TopicProducer } from '../../components/queue/producer/topic-producer.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { notify } from '../../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import type { AcceptedCommand, ValidatedCommand } from '../admission/validate.ts'
import type { IdLookups } from '../admission/id-lookups.ts'
import { retriesDefault } from '../failures/retry-policy.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { type MessageValidator, createMessageValidator, permanentErrorCodes } from './message-validator.ts'
import { ValidationFailures } from './validation-failures.ts'
import { acceptedCommandOf, parseCommand } from './message.ts'
import type { Delivery } from './command-partition.ts'
import type { InFlightCommands } from './in-flight-commands.ts'
import { messageHashOf, type QueueWatch } from './poison-messages.ts'

/** How long a message may wait for capacity in the partition of its key, before it is published again. */
const forwardMsMax = 3_600_000
/** Beyond this many messages, a message must finish forwarding before the next message is handled. */
const forwardingMax = 2_000
/** Beyond this total size of invalid messages in lookups, each lookup must finish before the next message is handled. */
const lookupBytesMax = 4 * 1024 ** 2

export interface MessageHandlerDependencies {
  readonly definition: Definition
  readonly backlog: Backlog
  readonly topic: QueueTopic
  readonly inFlight: InFlightCommands
  readonly lookups: IdLookups
  readonly watch: QueueWatch | undefined
  readonly lifetime: Pick<Lifetime, 'isClosed'>
}

export class QueueMessageHandler {
  readonly #definition: Definition
  readonly #backlog: Backlog
  readonly #topic: QueueTopic
  readonly #inFlight: InFlightCommands
  readonly #lookups: IdLookups
  readonly #watch: QueueWatch | undefined
  readonly #lifetime: MessageHandlerDependencies['lifetime']
  readonly #validate: MessageValidator
  readonly #validationFailures = new ValidationFailures()
  /** If the target partition is full, the forwarded messages wait in order. */
  readonly #forwarder: TopicProducer
  #forwarding = 0
  #lookupBytes = 0

  constructor({ definition, backlog, topic, inFlight, lookups, watch, lifetime }: MessageHandlerDependencies) {
    this.#definition = definition
    this.#backlog = backlog
    this.#topic = topic
    this.#inFlight = inFlight
    this.#lookups = lookups
    this.#watch = watch
    this.#lifetime = lifetime
    this.#validate = createMessageValidator(definition, watch, (id) => inFlight.has(id))
    this.#forwarder = new TopicProducer(
      topic,
      checkQueueLimits({ messageBytesMax: messageBytesLimit, publishTimeoutMs: forwardMsMax }),
      'wait',
    )
  }

  /** Waits for the messages that are being forwarded to another partition. */
  close(): Promise<void> {
    return this.#forwarder.close()
  }

  /** Implements `CommandPartitionContext.admit`. */
  admit(message: QueueMessage, delivery: Delivery): Promise<unknown> | null {
    let command: CommandMessage | null = null
    let checked: ValidatedCommand | Promise<ValidatedCommand>
    try {
      command = parseCommand(message, this.#definition.options)
      checked = this.#validate(message, command)
    } catch (error) {
      return this.#refuse(message, command, error, delivery)
    }
    const parsed = command
    if (checked instanceof Promise)
      return checked.then(
        (resolved) => this.#deliver(message, parsed, resolved, delivery),
        (error: unknown) => this.#refuse(message, parsed, error, delivery),
      )
    return this.#deliver(message, parsed, checked, delivery)
  }

  /** Implements `CommandPartitionContext.probe`. A valid message counts as a successful validation for its command's name. */
  async probe(message: QueueMessage): Promise<void> {
    try {
      const command = parseCommand(message, this.#definition.options)
      await this.#validate(message, command)
      this.#validationFailures.recordSuccess(command.command, message.id)
    } catch {
      // A failed probe proves nothing about the other messages, so it is not recorded.
    }
  }

  #deliver(message: QueueMessage, command: CommandMessage, checked: ValidatedCommand, delivery: Delivery): Promise<void> | null {
    this.#validationFailures.recordSuccess(command.command, message.id)
    if (this.#lifetime.isClosed) {
      // The owner is stopping and may never apply the command, so leave the message in the queue.
      delivery.leave()
      return null
    }
    const { id, key } = checked
    this.#inFlight.begin(id, checked.digest)
    // A command that was published to the wrong partition is applied without being moved. A move might have to wait for capacity
    // in the correct partition, and the wrong partition could not drain during that wait.
    if (message.partition < 0) {
      const forwarded = this.#forward(message, checked, partitionOfKey(key, this.#topic), delivery)
      return this.#forwarding < forwardingMax ? null : forwarded
    }
    this.#addToBacklog(message, command, checked, delivery)
    return null
  }

  #addToBacklog(message: QueueMessage, command: CommandMessage, checked: ValidatedCommand | AcceptedCommand, delivery: Delivery): void {
    const { id } = checked
    this.#backlog.admission.inQueue = Math.max(0, this.#backlog.admission.inQueue - 1)
    // If a caller on this node is waiting for the id, a refusal is reported to that caller, and no dead letter is needed.
    const awaited = this.#backlog.callers.has(id)
    const ended = (): void => {
      this.#inFlight.end(id)
      delivery.end()
    }
    const sent = this.#watch === undefined ? undefined : messageHashOf(message.id)
    const suspect = sent !== undefined && this.#watch?.isSuspect(sent) === true
    this.#backlog.deliver(checked, suspect ? { ...command, suspect } : command, {
      sent,
      settled: ended,
      kept: ended,
      refused: (error) => {
        // The node is stopping or has failed. The message stays in the queue and is redelivered.
        if (error.retryable) return delivery.leave()
        if (awaited) return ended()
        this.#inFlight.end(id)
        this.#deadLetter(message, error, delivery)
      },
    })
  }

  /**
   * Rejects as long as the failure may be transient, so that the message is retried.
   *
   * Once the failure counts as permanent, a command that Headrace has already accepted is passed to home, which can
   * store it whatever the problem is. The command then fails there, or waits for a node that defines it. A message from
   * another program becomes a dead letter of the queue, unless it duplicates a known command.
   */
  async #refuse(message: QueueMessage, command: CommandMessage | null, error: unknown, delivery: Delivery): Promise<void> {
    // A validation can outlast the owner. The message then stays in the queue for the next owner.
    if (this.#lifetime.isClosed) return delivery.leave()
    const refusal = headraceErrorOf(error, 'message-invalid')
    if (command === null) return this.#deadLetter(message, refusal, delivery)
    const definition = this.#definition.commands.get(command.command) ?? null
    if (!permanentErrorCodes.includes(refusal.code)) {
      if (!this.#validationFailures.hasFailures)
        this.#warn(`Command '${command.command}' cannot be checked and stays in the queue: ${refusal.message}`, message, refusal)
      const attempts = this.#validationFailures.recordFailure(command.command, message.id, performance.now())
      if (attempts <= (definition?.options.retries ?? retriesDefault) && !delivery.blocksPartition()) throw refusal
    }
    this.#validationFailures.remove(message.id)
    const accepted = acceptedCommandOf(message, command)
    if (accepted === null) {
      // Later messages proceed during the lookup, so that many invalid messages can share one lookup.
      const deadLettering = this.#deadLetterUnlessResend(message, command, refusal, delivery)
      return this.#lookupBytes < lookupBytesMax ? detach(deadLettering) : deadLettering
    }
    this.#inFlight.begin(accepted.id, accepted.digest)
    this.#addToBacklog(message, command, { ...accepted, command: definition }, delivery)
  }

  /** Acknowledges the message if home already has its command, and otherwise moves it to the dead letters. Never rejects. */
  async #deadLetterUnlessResend(message: QueueMessage, command: CommandMessage, refusal: HeadraceError, delivery: Delivery): Promise<void> {
    this.#lookupBytes += message.body.length
    const isResend = await this.#lookups.isInHome(command)
    this.#lookupBytes -= message.body.length
    if (this.#lifetime.isClosed) delivery.leave()
    else if (isResend) delivery.end()
    else this.#deadLetter(message, refusal, delivery)
  }

  #deadLetter(message: QueueMessage, refusal: HeadraceError, delivery: Delivery): void {
    this.#warn(`A message in the queue is not a valid command and was moved to the dead letters: ${refusal.message}`, message, refusal)
    delivery.end(refusal)
  }

  #warn(text: string, { id }: QueueMessage, { code }: HeadraceError): void {
    notify(this.#definition.name, 'warn', text, { id, code })
  }

  /** The original message is acknowledged once the copy is stored. */
  async #forward(message: QueueMessage, checked: ValidatedCommand, partition: number, delivery: Delivery): Promise<void> {
    const { retryBaseMs, retryMaxMs } = this.#definition.options
    const { id, headers, body, publishedAt } = message
    const moved = { partition, key: checked.key, id, headers, body, publishedAt, availableAt: null }
    this.#forwarding += 1
    try {
      for (let failures = 0; !delivery.signal.aborted;) {
        try {
          const { duplicate } = await this.#forwarder.publish(moved, delivery.signal)
          if (duplicate) this.#inFlight.markDuplicate(checked.id)
          return delivery.end()
        } catch (error) {
          if (HeadraceError.is(error) && permanentErrorCodes.includes(error.code)) {
            this.#inFlight.end(checked.id)
            return this.#deadLetter(message, error, delivery)
          }
          await pause(backoffMs(failures++, retryBaseMs, retryMaxMs), delivery.signal)
        }
      }
      delivery.leave()
    } finally {
      this.#forwarding -= 1
    }
  }
}
