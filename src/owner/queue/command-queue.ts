/**
 * The queue in front of the path: RabbitMQ, PostgreSQL, or a SQLite file of its own.
 *
 *   take ──> the queue ──> partitions ──> what waits ──> batch ──> acknowledged
 *
 * Every command goes through the queue, so that those of other senders keep
 * their place among those of callers over HTTP. A command is accepted when the
 * queue has it; it takes its position when it is delivered; it is acknowledged
 * when the commit with its outcome, or the commit that parks it, is on disk.
 * What is no command at all goes to the dead letters of the queue.
 */
import type { Definition } from '../../app/definition.ts'
import type { Home } from '../../home/contract.ts'
import type { Caller, CommandMessage, Taken } from '../../link/contract.ts'
import { messageBytesLimit, type QueueEngine, type QueueMessage, type QueueTopic } from '../../queue/contract.ts'
import { checkQueueLimits } from '../../queue/options.ts'
import { partitionIn } from '../../queue/partition.ts'
import { type Published, TopicProducer } from '../../queue/producer.ts'
import { backoffMs, pause } from '../../std/backoff.ts'
import { tell } from '../../std/diagnostics.ts'
import type { ErrorCode } from '../../std/error-table.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { within } from '../../std/within.ts'
import type { Accepted, Checked } from '../accept.ts'
import { retriesDefault } from '../judgement.ts'
import type { Waiting } from '../waiting.ts'
import { type Checker, checker, hopeless } from './checker.ts'
import { FailedChecks } from './failed-checks.ts'
import { acceptedIn, commandGroup, commandIn, commandTopic, messageOf } from './message.ts'
import { CommandPartition, type Delivery } from './partition.ts'
import { SharedFeed } from './shared-feed.ts'
import { StillOwner } from './still-owner.ts'
import { UnderWay } from './under-way.ts'
import { nameOf, type QueueWatch } from './watch.ts'

/** Between two looks at the depth of the queue, in milliseconds; and how many times as long as a look took at least. */
const depthEveryMs = 500
const depthPauseTimes = 10
/** Errors that come before anything was sent. */
const untouched: readonly ErrorCode[] = ['overloaded', 'queue-full', 'queue-closed', 'message-too-large']
/** Longest wait of a message for room in the partition of its key, in milliseconds; then it is published anew. */
const forwardMsMax = 3_600_000
/** Messages on their way to the partition of their key; past it each is waited for. */
const forwardingMax = 2_000
/** Longest wait of `close` for the queue, in milliseconds: the next owner gets home after it. */
const closeMsMax = 2_000

export interface CommandQueueParts {
  readonly definition: Definition
  readonly waiting: Waiting
  readonly home: Home
  /** As `OwnerParts` has it. */
  readonly lookForNext: (() => Promise<void>) | undefined
  readonly watch: QueueWatch | undefined
}

export class CommandQueue {
  readonly #definition: Definition
  readonly #waiting: Waiting
  readonly #topic: QueueTopic
  readonly #producer: TopicProducer
  /** Moves messages without a key to the partition of their key. One that is full is waited for, in order. */
  readonly #forwarder: TopicProducer
  #forwarding = 0
  readonly #checks = new FailedChecks()
  readonly #partitions: CommandPartition[]
  readonly #shared: SharedFeed
  readonly #underWay: UnderWay
  /** Null where nobody else can own home. */
  readonly #still: StillOwner | null
  readonly #watch: QueueWatch | undefined
  readonly #check: Checker
  /** Over when nothing more is taken. */
  readonly #life = new Lifetime()
  /** Whoever holds partitions that are asked for here has been told of. */
  #heldTold = false
  #lookedAt = Number.NEGATIVE_INFINITY
  /** Messages that each partition had when it was looked at last. */
  #depths: readonly number[] = []
  /** When the oldest message that waits was published; null when none waits or the engine cannot tell. */
  oldestPublishedAt: number | null = null

  /** Makes the topic, and begins to deliver. Throws what the engine refuses with. */
  static async open(engine: QueueEngine, parts: CommandQueueParts): Promise<CommandQueue> {
    const { definition } = parts
    const topic = await engine.declare({
      name: commandTopic(definition.name),
      partitions: definition.options.queuePartitions,
      groups: [commandGroup],
      messagesMax: definition.options.waitingCommandsMax,
    })
    const queue = new CommandQueue(topic, parts)
    await queue.#look()
    return queue
  }

  private constructor(topic: QueueTopic, { definition, waiting, home, lookForNext, watch }: CommandQueueParts) {
    const { name: app, options } = definition
    const { queueTimeoutMs, inFlightMax, inputBytesMax, memoryBytesMax, queueLeaseTtlMs, retryBaseMs, retryMaxMs } = options
    this.#definition = definition
    this.#waiting = waiting
    this.#topic = topic
    this.#underWay = new UnderWay({ home, callers: waiting.callers, retryBaseMs, retryMaxMs, stopped: this.#life.signal })
    this.#watch = watch
    this.#check = checker(definition, watch, (id) => this.#underWay.has(id))
    this.#producer = new TopicProducer(
      topic,
      checkQueueLimits({ inFlightMax, inFlightBytesMax: Math.max(memoryBytesMax, inputBytesMax), publishTimeoutMs: queueTimeoutMs }),
      'refuse',
    )
    this.#forwarder = new TopicProducer(
      topic,
      checkQueueLimits({ messageBytesMax: messageBytesLimit, publishTimeoutMs: forwardMsMax }),
      'wait',
    )
    this.#still = lookForNext === undefined ? null : new StillOwner(home, lookForNext, this.#life, () => this.#partitions)
    const admission = {
      ttlMs: queueLeaseTtlMs,
      retryBaseMs,
      retryMaxMs,
      admit: (message: QueueMessage, delivery: Delivery) => this.#admit(message, delivery),
      probe: (message: QueueMessage) => this.#probe(message),
    }
    this.#partitions = Array.from(
      { length: topic.partitions },
      (_, partition) =>
        new CommandPartition({
          ...admission,
          app,
          topic,
          partition,
          room: () => waiting.room,
          mayHold: () => this.#still?.isSilent !== true,
          onHeld: () => this.#held(),
          looked: () => ({ askedAt: this.#lookedAt, depth: this.#depths[partition] ?? Number.POSITIVE_INFINITY }),
        }),
    )
    this.#shared = new SharedFeed({ ...admission, topic })
    this.#life.after(depthEveryMs, 'idle', () => this.#looks())
  }

  /** Puts a command into the queue. Its caller waits for it by its id. Throws 'overloaded', 'queue-full' and 'queue-slow'. */
  add(checked: Checked, message: CommandMessage, caller: Caller): Taken {
    const refusal = this.#waiting.load.refusal(message.input.length)
    if (refusal !== null) throw refusal
    const { id, digest } = checked
    const state = { kept: false, keepAsked: false }
    const keep = (): void => {
      if (state.kept && state.keepAsked && this.#waiting.callers.unawait(id, caller)) caller.kept()
    }
    const isNew = this.#underWay.begin(id)
    this.#waiting.callers.await({ id, digest, input: message.input }, caller)
    const published = messageOf(checked, message, this.#topic)
    const publish = (): Promise<Published> => this.#producer.publish(published)
    const sent = caller.isNode === true && this.#still !== null ? this.#still.confirmed().then(publish) : publish()
    sent.then(
      ({ duplicate }) => {
        state.kept = true
        this.#underWay.confirmed(published.partition)
        this.#waiting.load.inQueue += 1
        keep()
        if (duplicate) this.#underWay.repeated(id)
      },
      (error: unknown) => {
        const known = HeadraceError.is(error) ? error : new HeadraceError('internal', undefined, { cause: error })
        const wasSent = !untouched.includes(known.code)
        // Delivered all the same: then its batch answers.
        if (this.#waiting.callers.unawait(id, caller)) caller.refused(wasSent ? unconfirmed(message, known) : known)
        // The same command may have come before, and be in the queue.
        if (wasSent || !isNew || this.#waiting.callers.has(id)) this.#underWay.unconfirmed(id, published.partition)
        else this.#underWay.end(id)
      },
    )
    return {
      keep: () => {
        state.keepAsked = true
        keep()
      },
    }
  }

  /**
   * Whether a command that neither home nor memory knows may be in the queue, or
   * on its way from there. Ask this first: a command leaves the queue for memory,
   * and memory for home.
   */
  mayHold(id: string): boolean {
    return this.#underWay.has(id) || !this.#partitions.every((partition) => partition.settledSince(0) !== null)
  }

  /** Whether no message can come again whose outcome is older than `retentionMs`: then outcomes may be forgotten. */
  mayForget(retentionMs: number): boolean {
    const now = performance.now()
    return this.#partitions.every((partition) => {
      const since = partition.settledSince(now)
      return since !== null && now - since < retentionMs
    })
  }

  /** Takes nothing more from the queue. What was taken goes on. */
  stop(): void {
    this.#life.end()
    this.#shared.stop()
    for (const partition of this.#partitions) partition.stop()
  }

  /** Acknowledges what is done, and gives the partitions back. A server that is silent is not waited for: the leases run out, and what was done is known when it comes again. */
  async close(): Promise<void> {
    this.stop()
    await within(this.#close(), closeMsMax)
  }

  async #close(): Promise<void> {
    await Promise.all([this.#shared.close(), ...this.#partitions.map((partition) => partition.close())])
    // Last: what the partitions have taken may be on its way to another one.
    await Promise.all([this.#producer.close(), this.#forwarder.close()])
  }

  /** As `admit` of a partition. */
  #admit(message: QueueMessage, delivery: Delivery): Promise<unknown> | null {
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

  async #probe(message: QueueMessage): Promise<void> {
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
    this.#underWay.begin(id)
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
   * others have sent becomes a dead letter of the queue.
   */
  async #refuse(message: QueueMessage, command: CommandMessage | null, error: unknown, delivery: Delivery): Promise<void> {
    const known = headraceErrorOf(error, 'message-invalid')
    if (command === null) return this.#bury(message, known, delivery)
    const definition = this.#definition.commands.get(command.command) ?? null
    if (!hopeless.includes(known.code)) {
      if (!this.#checks.areFailing)
        this.#warn(`Command '${command.command}' cannot be checked, and waits in the queue: ${known.message}`, message, known)
      const tries = this.#checks.failed(command.command, message.id, performance.now())
      if (tries <= (definition?.options.retries ?? retriesDefault) && !delivery.isInTheWay()) throw known
    }
    this.#checks.forget(message.id)
    const accepted = acceptedIn(message, command)
    if (accepted === null) return this.#bury(message, known, delivery)
    if (this.#life.isOver) return delivery.leave()
    this.#underWay.begin(accepted.id)
    this.#apply(message, command, { ...accepted, command: definition }, delivery)
  }

  #bury(message: QueueMessage, refusal: HeadraceError, delivery: Delivery): void {
    this.#warn(`A message of the queue is no command, and was put into the dead letters: ${refusal.message}`, message, refusal)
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

  async #looks(): Promise<void> {
    const startedAt = performance.now()
    await this.#look()
    const pauseMs = Math.max(depthEveryMs, (performance.now() - startedAt) * depthPauseTimes)
    this.#life.after(pauseMs, 'idle', () => this.#looks())
  }

  /** How much waits, for admission. */
  async #look(): Promise<void> {
    const askedAt = performance.now()
    const looked = this.#underWay.look()
    try {
      const counts = await this.#topic.counts(commandGroup)
      const depth = counts.reduce((sum, each) => sum + each.depth, 0)
      const oldest = Math.min(...counts.map((each) => each.oldestPublishedAt ?? Number.POSITIVE_INFINITY))
      const undone = this.#partitions.reduce((sum, partition) => sum + partition.undone, 0)
      this.#waiting.load.inQueue = Math.max(0, depth - undone)
      this.oldestPublishedAt = Number.isFinite(oldest) ? oldest : null
      this.#lookedAt = askedAt
      this.#depths = counts.map(({ depth: own }) => own)
      looked((partition) => this.#depths[partition])
    } catch {
      // The last answer stands; that the server is away is told by those who take and publish.
    }
  }

  #held(): void {
    if (this.#heldTold) return
    this.#heldTold = true
    tell('headrace:notice', () => ({
      app: this.#definition.name,
      level: 'warn',
      message: `Partitions of the topic '${this.#topic.name}' are held by another process, or by one that died a moment ago. They are asked for until they are free.`,
    }))
  }
}

function unconfirmed({ command, id }: CommandMessage, error: HeadraceError): HeadraceError {
  return new HeadraceError(
    error.code,
    `The queue did not confirm command '${command}' with id ${id}: ${error.message} It may have it, and then applies it. Send it again under the same id.`,
    { retryAfterMs: 1_000, cause: error },
  )
}
