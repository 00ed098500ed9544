/**
 * The queue in front of the path: RabbitMQ, PostgreSQL, or a SQLite file of its own.
 *
 *   take ──> the queue ──> partitions ──> what waits ──> batch ──> acknowledged
 *
 * Every command goes through the queue, so that those of other senders keep
 * their place among those of callers over HTTP. A command is accepted when the
 * queue has it; it takes its position when it is delivered; it is acknowledged
 * when the commit with its outcome, or the commit that parks it, is on disk.
 * `intake.ts` makes commands of what is delivered.
 */
import type { Definition } from '../../app/definition.ts'
import type { Home } from '../../home/contract.ts'
import type { Caller, CommandMessage, Taken } from '../../link/contract.ts'
import type { StorageFault } from '../../link/health-contract.ts'
import { commandTopic } from '../../command-log/contract.ts'
import type { QueueEngine, QueueMessage, QueueTopic } from '../../queue/contract.ts'
import { checkQueueLimits } from '../../queue/options.ts'
import { type Published, TopicProducer } from '../../queue/producer/producer.ts'
import { pollMs, SustainedFailure } from '../../std/async/health-probe.ts'
import { publish } from '../../std/diagnostics.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { ValidatedCommand } from '../admission/validate.ts'
import { IdLookups } from '../admission/id-lookups.ts'
import { storageFaultOf } from '../health/health-metrics.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { Intake } from './intake.ts'
import { commandGroup, messageOf } from './message.ts'
import { CommandPartition, type Delivery } from './partition.ts'
import { PublishHealth } from './publish-health.ts'
import { SharedPartition } from './shared-partition.ts'
import { OwnershipCheck } from './ownership-check.ts'
import { InFlightCommands } from './in-flight-commands.ts'
import type { QueueWatch } from './poison-messages.ts'

/** Between two looks at the depth of the queue, in milliseconds; and how many times as long as a look took at least. */
const depthPollMs = 500
const depthPauseFactor = 10
/** Errors that come before anything was sent. */
const notSentCodes: readonly ErrorCode[] = ['overloaded', 'queue-full', 'queue-closed', 'message-too-large']
/** Longest wait of `close` for the queue, in milliseconds: the next owner gets home after it. */
const closeMsMax = 2_000

export interface CommandQueueDependencies {
  readonly definition: Definition
  readonly backlog: Backlog
  readonly home: Home
  /** As `OwnerDependencies` has it. */
  readonly checkOwnership: (() => Promise<void>) | undefined
  readonly watch: QueueWatch | undefined
}

export class CommandQueue {
  readonly #definition: Definition
  readonly #backlog: Backlog
  readonly #topic: QueueTopic
  readonly #producer: TopicProducer
  readonly #publishHealth: PublishHealth
  readonly #intake: Intake
  readonly #partitions: CommandPartition[]
  readonly #sharedPartition: SharedPartition
  readonly #inFlight: InFlightCommands
  /** Null where nobody else can own home. */
  readonly #ownershipCheck: OwnershipCheck | null
  /** Over when nothing more is taken. */
  readonly #lifetime = new Lifetime()
  /** Whoever holds partitions that are asked for here has been told of. */
  #hasWarnedOfForeignLease = false
  readonly #unavailability = new SustainedFailure()
  /** Why the look under way, or the last one, has no answer; null when it has. */
  #pollFailure: string | null = null
  /** What the last look failed with. */
  #pollFault: StorageFault | null = null
  #polledAt = Number.NEGATIVE_INFINITY
  /** Messages that each partition had when it was looked at last. */
  #depths: readonly number[] = []
  /** When the oldest message that waits was published; null when none waits or the engine cannot tell. */
  oldestPublishedAt: number | null = null

  /** Makes the topic, and begins to deliver. Throws what the engine refuses with. */
  static async open(engine: QueueEngine, dependencies: CommandQueueDependencies): Promise<CommandQueue> {
    const { definition } = dependencies
    const topic = await engine.declare({
      name: commandTopic(definition.name),
      partitions: definition.options.queuePartitions,
      groups: [commandGroup],
      messagesMax: definition.options.waitingCommandsMax,
    })
    const queue = new CommandQueue(topic, dependencies)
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
    this.#intake = new Intake({ definition, backlog, topic, inFlight: this.#inFlight, lookups, watch, lifetime: this.#lifetime })
    this.#ownershipCheck =
      checkOwnership === undefined ? null : new OwnershipCheck(home, checkOwnership, this.#lifetime, () => this.#partitions)
    const admission = {
      ttlMs: queueLeaseTtlMs,
      retryBaseMs,
      retryMaxMs,
      admit: (message: QueueMessage, delivery: Delivery) => this.#intake.admit(message, delivery),
      probe: (message: QueueMessage) => this.#intake.probe(message),
    }
    this.#partitions = Array.from(
      { length: topic.partitions },
      (_, partition) =>
        new CommandPartition({
          ...admission,
          app,
          topic,
          partition,
          // Messages of other programs cannot be refused. While home is full they stay in the queue, whose limit their publishers meet.
          freeCapacity: () => (backlog.admission.isHomeFull ? 0 : backlog.freeCapacity),
          mayLease: () => this.#ownershipCheck?.isHomeUnresponsive !== true,
          onLeasedElsewhere: () => this.#warnOfForeignLease(),
          lastDepth: () => ({ requestedAt: this.#polledAt, depth: this.#depths[partition] ?? Number.POSITIVE_INFINITY }),
        }),
    )
    this.#sharedPartition = new SharedPartition({ ...admission, topic })
    this.#lifetime.after(depthPollMs, 'idle', () => this.#pollLoop())
    this.#lifetime.every(pollMs, 'idle', () => this.#pollFailure !== null && this.#unavailability.record(this.#pollFailure))
  }

  /** Why the queue has not answered for long, or takes no commands; else null. */
  get problem(): PublishHealth['problem'] {
    const { reason } = this.#unavailability
    return reason === null ? this.#publishHealth.problem : { reason, kind: this.#pollFault ?? 'away' }
  }

  /** Puts a command into the queue. Its caller waits for it by its id. Throws 'key-blocked', 'overloaded', 'queue-full' and 'queue-slow'. */
  add(checked: ValidatedCommand, message: CommandMessage, caller: Caller): Taken {
    const { id, key, digest } = checked
    const isBlocked = this.#backlog.isBlocked(key)
    // As without a queue, a command that was sent to an earlier owner is not refused for its key.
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
        // Delivered all the same: then its batch answers.
        if (this.#backlog.callers.removeWaiter(id, caller))
          caller.refused(wasSent ? unconfirmedError(message, headraceError) : headraceError)
        // The same command may have come before, and be in the queue.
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
   * Whether a command that neither home nor memory knows may be in the queue, or
   * on its way from there. Ask this first: a command leaves the queue for memory,
   * and memory for home.
   */
  mayContain(id: string): boolean {
    return this.#inFlight.has(id) || this.#partitions.some((partition) => partition.mayContain(id))
  }

  /** Whether the queue is known to have a command with this id and the input of this digest. */
  holds(id: string, digest: string): boolean {
    return this.#inFlight.isStored(id, digest)
  }

  /** Whether no message can come again whose outcome is older than `retentionMs`: then outcomes may be forgotten. */
  mayExpireOutcomes(retentionMs: number): boolean {
    const now = performance.now()
    return this.#partitions.every((partition) => {
      const since = partition.settledSince(now)
      return since !== null && now - since < retentionMs
    })
  }

  /** Takes nothing more from the queue. What was taken goes on. */
  stop(): void {
    this.#lifetime.end()
    this.#sharedPartition.stop()
    for (const partition of this.#partitions) partition.stop()
  }

  /** Acknowledges what is done, and gives the partitions back. A server that is silent is not waited for: the leases run out, and what was done is known when it comes again. */
  async close(): Promise<void> {
    this.stop()
    await withTimeout(this.#close(), closeMsMax)
  }

  async #close(): Promise<void> {
    await Promise.all([this.#sharedPartition.close(), ...this.#partitions.map((partition) => partition.close())])
    // Last: what the partitions have taken may be on its way to another one.
    await Promise.all([this.#producer.close(), this.#intake.close()])
  }

  async #pollLoop(): Promise<void> {
    const startedAt = performance.now()
    await this.#pollDepth()
    // A look that met an outage says nothing of what looks cost, and the end of that is to be seen soon.
    const pauseMs = this.#pollFailure !== null ? pollMs : Math.max(depthPollMs, (performance.now() - startedAt) * depthPauseFactor)
    this.#lifetime.after(pauseMs, 'idle', () => this.#pollLoop())
  }

  /** How much waits, for admission. */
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
      // The last answer stands.
      this.#pollFault = storageFaultOf(error)
      this.#pollFailure = `The command queue is unavailable: ${errorMessage(error)}`
    }
  }

  #warnOfForeignLease(): void {
    if (this.#hasWarnedOfForeignLease) return
    this.#hasWarnedOfForeignLease = true
    publish('headrace:notice', () => ({
      app: this.#definition.name,
      level: 'warn',
      message: `Partitions of the topic '${this.#topic.name}' are held by another process, or by a process that died a moment ago. This node keeps requesting them until they are free.`,
    }))
  }
}

function unconfirmedError({ command, id }: CommandMessage, error: HeadraceError): HeadraceError {
  return new HeadraceError(
    error.code,
    `The queue did not confirm command '${command}' with id ${id}: ${error.message} The queue may have stored the command, in which case the command will be applied. Resend it with the same id.`,
    { retryAfterMs: 1_000, cause: error },
  )
}
