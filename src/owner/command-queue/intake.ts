/**
 * What becomes of a message that the queue in front delivers:
 *
 *   a command             goes among what waits
 *   from no partition     is moved to the partition of its key first
 *   its check fails       waits for that to pass, for a while
 *   a refused repeat      is done, if home has the same command or its outcome
 *   no command at all     goes to the dead letters of the queue
 */
import type { Definition } from '../../app/definition.ts'
import type { CommandMessage } from '../../link/contract.ts'
import { messageBytesLimit, type QueueMessage, type QueueTopic } from '../../queue/contract.ts'
import { checkQueueLimits } from '../../queue/options.ts'
import { partitionOfKey } from '../../queue/partition.ts'
import { TopicProducer } from '../../queue/producer/producer.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import type { AcceptedCommand, ValidatedCommand } from '../admission/validate.ts'
import type { IdLookups } from '../admission/id-lookups.ts'
import { retriesDefault } from '../failures/retry-policy.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { type MessageValidator, createMessageValidator, permanentErrorCodes } from './message-validator.ts'
import { ValidationFailures } from './validation-failures.ts'
import { acceptedCommandOf, parseCommand } from './message.ts'
import type { Delivery } from './partition.ts'
import type { InFlightCommands } from './in-flight-commands.ts'
import { messageHashOf, type QueueWatch } from './poison-messages.ts'

/** Longest wait of a message for room in the partition of its key, in milliseconds; then it is published anew. */
const forwardMsMax = 3_600_000
/** Messages on their way to the partition of their key; past it each is waited for. */
const forwardingMax = 2_000
/** Bytes of invalid messages whose ids are being looked up; past it each lookup is waited for. */
const lookupBytesMax = 4 * 1024 ** 2

export interface IntakeDependencies {
  readonly definition: Definition
  readonly backlog: Backlog
  readonly topic: QueueTopic
  readonly inFlight: InFlightCommands
  readonly lookups: IdLookups
  readonly watch: QueueWatch | undefined
  /** Over when nothing more is taken. */
  readonly lifetime: Pick<Lifetime, 'isClosed'>
}

export class Intake {
  readonly #definition: Definition
  readonly #backlog: Backlog
  readonly #topic: QueueTopic
  readonly #inFlight: InFlightCommands
  readonly #lookups: IdLookups
  readonly #watch: QueueWatch | undefined
  readonly #lifetime: IntakeDependencies['lifetime']
  readonly #validate: MessageValidator
  readonly #validationFailures = new ValidationFailures()
  /** Moves messages without a key to the partition of their key. One that is full is waited for, in order. */
  readonly #forwarder: TopicProducer
  #forwarding = 0
  #lookupBytes = 0

  constructor({ definition, backlog, topic, inFlight, lookups, watch, lifetime }: IntakeDependencies) {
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

  /** Waits for the messages that are on their way to another partition. */
  close(): Promise<void> {
    return this.#forwarder.close()
  }

  /** As `admit` of a partition. */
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

  /** As `probe` of a partition. */
  async probe(message: QueueMessage): Promise<void> {
    try {
      const command = parseCommand(message, this.#definition.options)
      await this.#validate(message, command)
      this.#validationFailures.recordSuccess(command.command, message.id)
    } catch {
      // That says nothing of the others.
    }
  }

  #deliver(message: QueueMessage, command: CommandMessage, checked: ValidatedCommand, delivery: Delivery): Promise<void> | null {
    this.#validationFailures.recordSuccess(command.command, message.id)
    if (this.#lifetime.isClosed) {
      // Nobody may be there any more who applies it.
      delivery.leave()
      return null
    }
    const { id, key } = checked
    this.#inFlight.begin(id, checked.digest)
    // One that somebody has sent to the wrong partition is applied from there: to wait for room in another one would keep it from getting any.
    if (message.partition < 0) {
      const forwarded = this.#forward(message, checked, partitionOfKey(key, this.#topic), delivery)
      return this.#forwarding < forwardingMax ? null : forwarded
    }
    this.#addToBacklog(message, command, checked, delivery)
    return null
  }

  /** Puts a command among what waits. */
  #addToBacklog(message: QueueMessage, command: CommandMessage, checked: ValidatedCommand | AcceptedCommand, delivery: Delivery): void {
    const { id } = checked
    this.#backlog.admission.inQueue = Math.max(0, this.#backlog.admission.inQueue - 1)
    // Somebody here who waits for the id is told what is wrong with it.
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
        // The node stops or has failed: the message stays in the queue, and comes again.
        if (error.retryable) return delivery.leave()
        if (awaited) return ended()
        this.#inFlight.end(id)
        this.#deadLetter(message, error, delivery)
      },
    })
  }

  /**
   * A message whose check fails. Rejects while it waits for that to pass. Then a
   * command that Headrace has accepted goes on to home, which has a place for it
   * whatever is wrong: it fails there, or waits for a node that knows it. What
   * others have sent becomes a dead letter of the queue, unless it is a repeat.
   */
  async #refuse(message: QueueMessage, command: CommandMessage | null, error: unknown, delivery: Delivery): Promise<void> {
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
    if (this.#lifetime.isClosed) return delivery.leave()
    if (accepted === null) {
      // The messages behind it go on meanwhile, so that many invalid ones share a lookup.
      const deadLettering = this.#deadLetterUnlessResend(message, command, refusal, delivery)
      return this.#lookupBytes < lookupBytesMax ? detach(deadLettering) : deadLettering
    }
    this.#inFlight.begin(accepted.id, accepted.digest)
    this.#addToBacklog(message, command, { ...accepted, command: definition }, delivery)
  }

  /** Never rejects. */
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
    publish('headrace:notice', () => ({ app: this.#definition.name, level: 'warn', message: text, details: { id, code } }))
  }

  /** Its sender did not know the key: it belongs into another partition, and is done here once it is there. */
  async #forward(message: QueueMessage, checked: ValidatedCommand, partition: number, delivery: Delivery): Promise<void> {
    const { retryBaseMs, retryMaxMs } = this.#definition.options
    const { id, headers, body, publishedAt } = message
    const moved = { partition, key: checked.key, id, headers, body, publishedAt, availableAt: null }
    this.#forwarding += 1
    try {
      for (let failures = 0; !delivery.signal.aborted; ) {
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
