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
import { partitionIn } from '../../queue/partition.ts'
import { TopicProducer } from '../../queue/producer/producer.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import type { Accepted, Checked } from '../admission/validate.ts'
import type { IdLookups } from '../admission/id-lookups.ts'
import { retriesDefault } from '../failures/retry-policy.ts'
import type { Waiting } from '../backlog/backlog.ts'
import { type Checker, checker, hopeless } from './message-validator.ts'
import { FailedChecks } from './validation-failures.ts'
import { acceptedIn, commandIn } from './message.ts'
import type { Delivery } from './partition.ts'
import type { UnderWay } from './in-flight-commands.ts'
import { nameOf, type QueueWatch } from './poison-messages.ts'

/** Longest wait of a message for room in the partition of its key, in milliseconds; then it is published anew. */
const forwardMsMax = 3_600_000
/** Messages on their way to the partition of their key; past it each is waited for. */
const forwardingMax = 2_000
/** Bytes of invalid messages whose ids are being looked up; past it each lookup is waited for. */
const lookupBytesMax = 4 * 1024 ** 2

export interface IntakeParts {
  readonly definition: Definition
  readonly waiting: Waiting
  readonly topic: QueueTopic
  readonly underWay: UnderWay
  readonly lookups: IdLookups
  readonly watch: QueueWatch | undefined
  /** Over when nothing more is taken. */
  readonly life: Pick<Lifetime, 'isOver'>
}

export class Intake {
  readonly #definition: Definition
  readonly #waiting: Waiting
  readonly #topic: QueueTopic
  readonly #underWay: UnderWay
  readonly #lookups: IdLookups
  readonly #watch: QueueWatch | undefined
  readonly #life: IntakeParts['life']
  readonly #check: Checker
  readonly #checks = new FailedChecks()
  /** Moves messages without a key to the partition of their key. One that is full is waited for, in order. */
  readonly #forwarder: TopicProducer
  #forwarding = 0
  #lookupBytes = 0

  constructor({ definition, waiting, topic, underWay, lookups, watch, life }: IntakeParts) {
    this.#definition = definition
    this.#waiting = waiting
    this.#topic = topic
    this.#underWay = underWay
    this.#lookups = lookups
    this.#watch = watch
    this.#life = life
    this.#check = checker(definition, watch, (id) => underWay.has(id))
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
    let checked: Checked | Promise<Checked>
    try {
      command = commandIn(message, this.#definition.options)
      checked = this.#check(message, command)
    } catch (error) {
      return this.#refuse(message, command, error, delivery)
    }
    const known = command
    if (checked instanceof Promise)
      return checked.then(
        (late) => this.#deliver(message, known, late, delivery),
        (error: unknown) => this.#refuse(message, known, error, delivery),
      )
    return this.#deliver(message, known, checked, delivery)
  }

  /** As `probe` of a partition. */
  async probe(message: QueueMessage): Promise<void> {
    try {
      const command = commandIn(message, this.#definition.options)
      await this.#check(message, command)
      this.#checks.passed(command.command, message.id)
    } catch {
      // That says nothing of the others.
    }
  }

  #deliver(message: QueueMessage, command: CommandMessage, checked: Checked, delivery: Delivery): Promise<void> | null {
    this.#checks.passed(command.command, message.id)
    if (this.#life.isOver) {
      // Nobody may be there any more who applies it.
      delivery.leave()
      return null
    }
    const { id, key } = checked
    this.#underWay.begin(id, checked.digest)
    // One that somebody has sent to the wrong partition is applied from there: to wait for room in another one would keep it from getting any.
    if (message.partition < 0) {
      const forwarded = this.#forward(message, checked, partitionIn(key, this.#topic), delivery)
      return this.#forwarding < forwardingMax ? null : forwarded
    }
    this.#apply(message, command, checked, delivery)
    return null
  }

  /** Puts a command among what waits. */
  #apply(message: QueueMessage, command: CommandMessage, checked: Checked | Accepted, delivery: Delivery): void {
    const { id } = checked
    this.#waiting.load.inQueue = Math.max(0, this.#waiting.load.inQueue - 1)
    // Somebody here who waits for the id is told what is wrong with it.
    const awaited = this.#waiting.callers.has(id)
    const ended = (): void => {
      this.#underWay.end(id)
      delivery.end()
    }
    const sent = this.#watch === undefined ? undefined : nameOf(message.id)
    const suspect = sent !== undefined && this.#watch?.isSuspect(sent) === true
    this.#waiting.deliver(checked, suspect ? { ...command, suspect } : command, {
      sent,
      settled: ended,
      kept: ended,
      refused: (error) => {
        // The node stops or has failed: the message stays in the queue, and comes again.
        if (error.retryable) return delivery.leave()
        if (awaited) return ended()
        this.#underWay.end(id)
        this.#bury(message, error, delivery)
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
    const known = headraceErrorOf(error, 'message-invalid')
    if (command === null) return this.#bury(message, known, delivery)
    const definition = this.#definition.commands.get(command.command) ?? null
    if (!hopeless.includes(known.code)) {
      if (!this.#checks.areFailing)
        this.#warn(`Command '${command.command}' cannot be checked and stays in the queue: ${known.message}`, message, known)
      const tries = this.#checks.failed(command.command, message.id, performance.now())
      if (tries <= (definition?.options.retries ?? retriesDefault) && !delivery.isInTheWay()) throw known
    }
    this.#checks.forget(message.id)
    const accepted = acceptedIn(message, command)
    if (this.#life.isOver) return delivery.leave()
    if (accepted === null) {
      // The messages behind it go on meanwhile, so that many invalid ones share a lookup.
      const burying = this.#buryUnlessRepeat(message, command, known, delivery)
      return this.#lookupBytes < lookupBytesMax ? detach(burying) : burying
    }
    this.#underWay.begin(accepted.id, accepted.digest)
    this.#apply(message, command, { ...accepted, command: definition }, delivery)
  }

  /** Never rejects. */
  async #buryUnlessRepeat(message: QueueMessage, command: CommandMessage, refusal: HeadraceError, delivery: Delivery): Promise<void> {
    this.#lookupBytes += message.body.length
    const isRepeat = await this.#lookups.isInHome(command)
    this.#lookupBytes -= message.body.length
    if (this.#life.isOver) delivery.leave()
    else if (isRepeat) delivery.end()
    else this.#bury(message, refusal, delivery)
  }

  #bury(message: QueueMessage, refusal: HeadraceError, delivery: Delivery): void {
    this.#warn(`A message in the queue is not a valid command and was moved to the dead letters: ${refusal.message}`, message, refusal)
    delivery.end(refusal)
  }

  #warn(text: string, { id }: QueueMessage, { code }: HeadraceError): void {
    tell('headrace:notice', () => ({ app: this.#definition.name, level: 'warn', message: text, details: { id, code } }))
  }

  /** Its sender did not know the key: it belongs into another partition, and is done here once it is there. */
  async #forward(message: QueueMessage, checked: Checked, partition: number, delivery: Delivery): Promise<void> {
    const { retryBaseMs, retryMaxMs } = this.#definition.options
    const { id, headers, body, publishedAt } = message
    const moved = { partition, key: checked.key, id, headers, body, publishedAt, availableAt: null }
    this.#forwarding += 1
    try {
      for (let failures = 0; !delivery.over.aborted; ) {
        try {
          const { duplicate } = await this.#forwarder.publish(moved, delivery.over)
          if (duplicate) this.#underWay.repeated(checked.id)
          return delivery.end()
        } catch (error) {
          if (HeadraceError.is(error) && hopeless.includes(error.code)) {
            this.#underWay.end(checked.id)
            return this.#bury(message, error, delivery)
          }
          await pause(backoffMs(failures++, retryBaseMs, retryMaxMs), delivery.over)
        }
      }
      delivery.leave()
    } finally {
      this.#forwarding -= 1
    }
  }
}
