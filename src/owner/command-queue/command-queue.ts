/**
 * The command queue: an optional queue in front of the owner, on RabbitMQ, PostgreSQL or a separate SQLite file.
 *
 *   take ──> the queue ──> partitions ──> backlog ──> batch ──> acknowledged
 *
 * Every command goes through the queue, so that commands from other programs keep their order relative to HTTP
 * commands. A command is accepted when the queue has stored it, and gets its position when it is delivered. Its message
 * is acknowledged when the commit that stores its outcome, or that parks the command, is on disk. `message-handler.ts` converts
 * the delivered messages into commands.
 */
import type { Definition } from '../../app/definition.ts'
import type { Home } from '../../home/contract.ts'
import type { Caller, CommandMessage, Taken } from '../../link/contract.ts'
import type { StorageFault } from '../../link/health-contract.ts'
import { commandTopic } from '../../components/log/contract.ts'
import type { QueueEngine, QueueMessage, QueueTopic } from '../../components/queue/contract.ts'
import { offerDeadMessages } from '../../components/queue/inspect.ts'
import { checkQueueLimits } from '../../components/queue/options.ts'
import { type Published, TopicProducer } from '../../components/queue/producer/topic-producer.ts'
import { pollMs, SustainedFailure } from '../../std/async/health-probe.ts'
import { notify } from '../../std/diagnostics.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { ValidatedCommand } from '../admission/validate.ts'
import { IdLookups } from '../admission/id-lookups.ts'
import { storageFaultOf } from '../health/write-health.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { QueueMessageHandler } from './message-handler.ts'
import { commandGroup, messageOf } from './message.ts'
import { CommandPartition, type Delivery } from './command-partition.ts'
import { PublishHealth } from './publish-health.ts'
import { KeylessCommandRouter } from './keyless-command-router.ts'
import { OwnershipCheck } from './ownership-check.ts'
import { InFlightCommands } from './in-flight-commands.ts'
import type { QueueWatch } from './poison-messages.ts'

/** The interval is at least this long, and at least `depthPauseFactor` times the duration of the last poll. */
const depthPollMs = 500
const depthPauseFactor = 10
/** The errors that can only occur before a message is sent to the queue. */
const notSentCodes: readonly ErrorCode[] = ['overloaded', 'queue-full', 'queue-closed', 'message-too-large']
/** The next owner can take over home only after `close` has returned. */
const closeMsMax = 2_000

export interface CommandQueueDependencies {
  readonly definition: Definition
  readonly backlog: Backlog
  readonly home: Home
  /** Resolves once it is known whether another owner has taken over. See `OwnerDependencies`. */
  readonly checkOwnership: (() => Promise<void>) | undefined
  readonly watch: QueueWatch | undefined
}

export class CommandQueue {
  readonly #definition: Definition
  readonly #backlog: Backlog
  readonly #topic: QueueTopic
  readonly #producer: TopicProducer
  readonly #publishHealth: PublishHealth
  readonly #messageHandler: QueueMessageHandler
  readonly #partitions: CommandPartition[]
  readonly #keylessRouter: KeylessCommandRouter
  readonly #inFlight: InFlightCommands
  /** Null if no other node can become the owner. */
  readonly #ownershipCheck: OwnershipCheck | null
  readonly #lifetime = new Lifetime()
  #hasWarnedOfForeignLease = false
  readonly #unavailability = new SustainedFailure()
  /** Why the current or the last poll of the depth has no result. Null if the last poll succeeded and none is in flight. */
  #pollFailure: string | null = null
  #pollFault: StorageFault | null = null
  #polledAt = Number.NEGATIVE_INFINITY
  /** The number of messages in each partition at the last successful poll. */
  #depths: readonly number[] = []
  /** Null if no message is waiting, or if the engine does not report this time. */
  oldestPublishedAt: number | null = null

  /** Declares the topic and starts consuming. Throws the engine's error if the engine refuses the declaration. */
  static async open(engine: QueueEngine, dependencies: CommandQueueDependencies): Promise<CommandQueue> {
    const { definition } = dependencies
    const topic = await engine.declare({
      name: commandTopic(definition.name),
      partitions: definition.options.queuePartitions,
      groups: [commandGroup],
      messagesMax: definition.options.waitingCommandsMax,
    })
    const queue = new CommandQueue(topic, dependencies)
    offerDeadMessages(queue.#lifetime, engine, () => [topic])
    await queue.#pollDepth()
    return queue
  }

  private constructor(topic: QueueTopic, { definition, backlog, home, checkOwnership, watch }: CommandQueueDependencies) {
    const { name: app, options } = definition
    const { queueTimeoutMs, inFlightMax, inputBytesMax, memoryBytesMax, queueLeaseTtlMs, retryBaseMs, retryMaxMs } = options
    this.#definition = definition
    this.#backlog = backlog
    this.#topic = topic
    this.#inFlight = new InFlightCommands({ home, callers: backlog.callers, retryBaseMs, retryMaxMs, stopped: this.#lifetime.signal })
    this.#publishHealth = new PublishHealth(topic, this.#lifetime)
    this.#producer = new TopicProducer(
      this.#publishHealth.target,
      checkQueueLimits({ inFlightMax, inFlightBytesMax: Math.max(memoryBytesMax, inputBytesMax), publishTimeoutMs: queueTimeoutMs }),
      'refuse',
    )
    const lookups = new IdLookups({ home, backlog, stopped: this.#lifetime.signal })
    this.#messageHandler = new QueueMessageHandler({
      definition,
      backlog,
      topic,
      inFlight: this.#inFlight,
      lookups,
      watch,
      lifetime: this.#lifetime,
    })
    this.#ownershipCheck =
      checkOwnership === undefined ? null : new OwnershipCheck(home, checkOwnership, this.#lifetime, () => this.#partitions)
    const admission = {
      ttlMs: queueLeaseTtlMs,
      retryBaseMs,
      retryMaxMs,
      admit: (message: QueueMessage, delivery: Delivery) => this.#messageHandler.admit(message, delivery),
      probe: (message: QueueMessage) => this.#messageHandler.probe(message),
    }
    this.#partitions = Array.from(
      { length: topic.partitions },
      (_, partition) =>
        new CommandPartition({
          ...admission,
          app,
          topic,
          partition,
          // Messages from other programs cannot be refused. While home is full they stay in the queue, and their publishers
          // eventually reach the queue's limit.
          freeCapacity: () => (backlog.admission.isHomeFull ? 0 : backlog.freeCapacity),
          mayLease: () => this.#ownershipCheck?.isHomeUnresponsive !== true,
          onLeasedElsewhere: () => this.#warnOfForeignLease(),
          lastDepth: () => ({ requestedAt: this.#polledAt, depth: this.#depths[partition] ?? Number.POSITIVE_INFINITY }),
        }),
    )
    this.#keylessRouter = new KeylessCommandRouter({ ...admission, topic })
    this.#lifetime.after(depthPollMs, 'idle', () => this.#pollLoop())
    this.#lifetime.every(pollMs, 'idle', () => this.#pollFailure !== null && this.#unavailability.record(this.#pollFailure))
  }

  /** Null unless the queue has not responded for a long time, or does not accept commands. */
  get problem(): PublishHealth['problem'] {
    const { reason } = this.#unavailability
    return reason === null ? this.#publishHealth.problem : { reason, kind: this.#pollFault ?? 'away' }
  }

  /**
   * Publishes a command to the queue, and registers its caller to wait for the outcome by id. Throws 'key-blocked',
   * 'overloaded', 'queue-full' or 'queue-slow'.
   */
  add(checked: ValidatedCommand, message: CommandMessage, caller: Caller): Taken {
    const { id, key, digest } = checked
    const isBlocked = this.#backlog.isBlocked(key)
    // As in an app without a command queue, a resent command is not refused because of a blocked key.
    const keyRefusal = isBlocked && !message.again ? this.#backlog.keyRefusal(key, this.#inFlight.expectedParkedCount(key)) : null
    const refusal = keyRefusal ?? this.#backlog.admission.refusal(message.input.length)
    if (refusal !== null) throw refusal
    const state = { isPersisted: false, persistRequested: false }
    const replyIfPersisted = (): void => {
      if (state.isPersisted && state.persistRequested && this.#backlog.callers.removeWaiter(id, caller)) caller.kept()
    }
    const isNew = this.#inFlight.begin(id, digest)
    if (isBlocked) this.#inFlight.expectParked(id, key)
    this.#backlog.callers.addWaiter({ id, digest, input: message.input }, caller)
    const published = messageOf(checked, message, this.#topic)
    const publish = (): Promise<Published> => this.#producer.publish(published)
    const sent =
      caller.isNode === true && this.#ownershipCheck !== null ? this.#ownershipCheck.waitUntilConfirmed().then(publish) : publish()
    sent.then(
      ({ duplicate }) => {
        state.isPersisted = true
        this.#unavailability.reset()
        this.#inFlight.markConfirmed(published.partition)
        this.#backlog.admission.inQueue += 1
        replyIfPersisted()
        if (duplicate) this.#inFlight.markDuplicate(id)
      },
      (error: unknown) => {
        const headraceError = HeadraceError.is(error) ? error : new HeadraceError('internal', undefined, { cause: error })
        const wasSent = !notSentCodes.includes(headraceError.code)
        // The queue may have delivered the command despite the error, and the caller may already have received the outcome.
        if (this.#backlog.callers.removeWaiter(id, caller))
          caller.refused(wasSent ? unconfirmedError(message, headraceError) : headraceError)
        // Even if this copy was not sent, an earlier copy of the same command may be in the queue.
        if (wasSent || !isNew || this.#backlog.callers.has(id)) this.#inFlight.markUnconfirmed(id, published.partition)
        else this.#inFlight.end(id)
      },
    )
    return {
      keep: () => {
        state.persistRequested = true
        replyIfPersisted()
      },
    }
  }

  /**
   * Returns true if a command that is neither in home nor in memory may be in the queue, or in transit from the queue.
   * Call this before checking memory and home, because a command moves from the queue to memory, and from memory to
   * home.
   */
  mayContain(id: string): boolean {
    return this.#inFlight.has(id) || this.#partitions.some((partition) => partition.mayContain(id))
  }

  /** Returns true if the queue is known to contain a command with this id and this input digest. */
  holds(id: string, digest: string): boolean {
    return this.#inFlight.isStored(id, digest)
  }

  /** Returns true if the queue cannot redeliver any message whose outcome is older than `retentionMs`. */
  mayExpireOutcomes(retentionMs: number): boolean {
    const now = performance.now()
    return this.#partitions.every((partition) => {
      const since = partition.settledSince(now)
      return since !== null && now - since < retentionMs
    })
  }

  /** Commands that have already been delivered are still processed. */
  stop(): void {
    this.#lifetime.end()
    this.#keylessRouter.stop()
    for (const partition of this.#partitions) partition.stop()
  }

  /**
   * Acknowledges the finished messages and releases the partitions. Gives up after a timeout if the server does not
   * respond. The leases then expire, and finished commands are recognized by their ids when they are redelivered.
   */
  async close(): Promise<void> {
    this.stop()
    await withTimeout(this.#close(), closeMsMax)
  }

  async #close(): Promise<void> {
    await Promise.all([this.#keylessRouter.close(), ...this.#partitions.map((partition) => partition.close())])
    // Close these last, because they may still be forwarding a message from one partition to another.
    await Promise.all([this.#producer.close(), this.#messageHandler.close()])
  }

  async #pollLoop(): Promise<void> {
    const startedAt = performance.now()
    await this.#pollDepth()
    // The duration of a failed poll says nothing about the cost of polling, and the end of the outage should be detected soon.
    const pauseMs = this.#pollFailure !== null ? pollMs : Math.max(depthPollMs, (performance.now() - startedAt) * depthPauseFactor)
    this.#lifetime.after(pauseMs, 'idle', () => this.#pollLoop())
  }

  async #pollDepth(): Promise<void> {
    const requestedAt = performance.now()
    const onDepths = this.#inFlight.beginDepthPoll()
    this.#pollFailure ??= 'The command queue does not respond.'
    try {
      const counts = await this.#topic.counts(commandGroup)
      this.#pollFailure = null
      this.#pollFault = null
      this.#unavailability.reset()
      const depth = counts.reduce((sum, each) => sum + each.depth, 0)
      const oldest = Math.min(...counts.map((each) => each.oldestPublishedAt ?? Number.POSITIVE_INFINITY))
      const unfinished = this.#partitions.reduce((sum, partition) => sum + partition.unfinished, 0)
      this.#backlog.admission.inQueue = Math.max(0, depth - unfinished)
      this.oldestPublishedAt = Number.isFinite(oldest) ? oldest : null
      this.#polledAt = requestedAt
      this.#depths = counts.map(({ depth: own }) => own)
      onDepths((partition) => this.#depths[partition])
    } catch (error) {
      // Keep the depths from the last successful poll.
      this.#pollFault = storageFaultOf(error)
      this.#pollFailure = `The command queue is unavailable: ${errorMessage(error)}`
    }
  }

  #warnOfForeignLease(): void {
    if (this.#hasWarnedOfForeignLease) return
    this.#hasWarnedOfForeignLease = true
    notify(
      this.#definition.name,
      'warn',
      `Partitions of the topic '${this.#topic.name}' are held by another process, or by a process that died a moment ago. This node keeps requesting them until they are free.`,
    )
  }
}

function unconfirmedError({ command, id }: CommandMessage, error: HeadraceError): HeadraceError {
  return new HeadraceError(
    error.code,
    `The queue did not confirm command '${command}' with id ${id}: ${error.message} The queue may have stored the command, in which case the command will be applied. Resend it with the same id.`,
    { retryAfterMs: 1_000, cause: error },
  )
}
