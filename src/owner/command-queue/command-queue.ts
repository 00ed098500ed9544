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
import type { StorageTrouble } from '../../link/health-contract.ts'
import { commandTopic } from '../../command-log/contract.ts'
import type { QueueEngine, QueueMessage, QueueTopic } from '../../queue/contract.ts'
import { checkQueueLimits } from '../../queue/options.ts'
import { type Published, TopicProducer } from '../../queue/producer/producer.ts'
import { lookMs, Trouble } from '../../std/async/health-probe.ts'
import { tell } from '../../std/diagnostics.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { within } from '../../std/async/timeout.ts'
import type { Checked } from '../admission/validate.ts'
import { IdLookups } from '../admission/id-lookups.ts'
import { troubleIn } from '../health/health-metrics.ts'
import type { Waiting } from '../backlog/backlog.ts'
import { Intake } from './intake.ts'
import { commandGroup, messageOf } from './message.ts'
import { CommandPartition, type Delivery } from './partition.ts'
import { PublishWatch } from './publish-health.ts'
import { SharedPartition } from './shared-partition.ts'
import { StillOwner } from './ownership-check.ts'
import { UnderWay } from './in-flight-commands.ts'
import type { QueueWatch } from './poison-messages.ts'

/** Between two looks at the depth of the queue, in milliseconds; and how many times as long as a look took at least. */
const depthEveryMs = 500
const depthPauseTimes = 10
/** Errors that come before anything was sent. */
const untouched: readonly ErrorCode[] = ['overloaded', 'queue-full', 'queue-closed', 'message-too-large']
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
  readonly #publishes: PublishWatch
  readonly #intake: Intake
  readonly #partitions: CommandPartition[]
  readonly #shared: SharedPartition
  readonly #underWay: UnderWay
  /** Null where nobody else can own home. */
  readonly #still: StillOwner | null
  /** Over when nothing more is taken. */
  readonly #life = new Lifetime()
  /** Whoever holds partitions that are asked for here has been told of. */
  #heldTold = false
  readonly #away = new Trouble()
  /** Why the look under way, or the last one, has no answer; null when it has. */
  #unanswered: string | null = null
  /** What the last look failed with. */
  #met: StorageTrouble | null = null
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
    this.#publishes = new PublishWatch(topic, this.#life)
    this.#producer = new TopicProducer(
      this.#publishes.target,
      checkQueueLimits({ inFlightMax, inFlightBytesMax: Math.max(memoryBytesMax, inputBytesMax), publishTimeoutMs: queueTimeoutMs }),
      'refuse',
    )
    const lookups = new IdLookups({ home, waiting, stopped: this.#life.signal })
    this.#intake = new Intake({ definition, waiting, topic, underWay: this.#underWay, lookups, watch, life: this.#life })
    this.#still = lookForNext === undefined ? null : new StillOwner(home, lookForNext, this.#life, () => this.#partitions)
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
          room: () => (waiting.load.isHomeFull ? 0 : waiting.room),
          mayHold: () => this.#still?.isSilent !== true,
          onHeld: () => this.#held(),
          looked: () => ({ askedAt: this.#lookedAt, depth: this.#depths[partition] ?? Number.POSITIVE_INFINITY }),
        }),
    )
    this.#shared = new SharedPartition({ ...admission, topic })
    this.#life.after(depthEveryMs, 'idle', () => this.#looks())
    this.#life.every(lookMs, 'idle', () => this.#unanswered !== null && this.#away.seen(this.#unanswered))
  }

  /** Why the queue has not answered for long, or takes no commands; else null. */
  get trouble(): PublishWatch['trouble'] {
    const { reason } = this.#away
    return reason === null ? this.#publishes.trouble : { reason, kind: this.#met ?? 'away' }
  }

  /** Puts a command into the queue. Its caller waits for it by its id. Throws 'key-blocked', 'overloaded', 'queue-full' and 'queue-slow'. */
  add(checked: Checked, message: CommandMessage, caller: Caller): Taken {
    const { id, key, digest } = checked
    const isBlocked = this.#waiting.isBlocked(key)
    // As without a queue, a command that was sent to an earlier owner is not refused for its key.
    const keyRefusal = isBlocked && !message.again ? this.#waiting.keyRefusal(key, this.#underWay.toPark(key)) : null
    const refusal = keyRefusal ?? this.#waiting.load.refusal(message.input.length)
    if (refusal !== null) throw refusal
    const state = { kept: false, keepAsked: false }
    const keep = (): void => {
      if (state.kept && state.keepAsked && this.#waiting.callers.unawait(id, caller)) caller.kept()
    }
    const isNew = this.#underWay.begin(id, digest)
    if (isBlocked) this.#underWay.willPark(id, key)
    this.#waiting.callers.await({ id, digest, input: message.input }, caller)
    const published = messageOf(checked, message, this.#topic)
    const publish = (): Promise<Published> => this.#producer.publish(published)
    const sent = caller.isNode === true && this.#still !== null ? this.#still.confirmed().then(publish) : publish()
    sent.then(
      ({ duplicate }) => {
        state.kept = true
        this.#away.over()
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
    return this.#underWay.has(id) || this.#partitions.some((partition) => partition.mayHide(id))
  }

  /** Whether the queue is known to have a command with this id and the input of this digest. */
  holds(id: string, digest: string): boolean {
    return this.#underWay.isStored(id, digest)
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
    await Promise.all([this.#producer.close(), this.#intake.close()])
  }

  async #looks(): Promise<void> {
    const startedAt = performance.now()
    await this.#look()
    // A look that met an outage says nothing of what looks cost, and the end of that is to be seen soon.
    const pauseMs = this.#unanswered !== null ? lookMs : Math.max(depthEveryMs, (performance.now() - startedAt) * depthPauseTimes)
    this.#life.after(pauseMs, 'idle', () => this.#looks())
  }

  /** How much waits, for admission. */
  async #look(): Promise<void> {
    const askedAt = performance.now()
    const looked = this.#underWay.look()
    this.#unanswered ??= 'The command queue does not respond.'
    try {
      const counts = await this.#topic.counts(commandGroup)
      this.#unanswered = null
      this.#met = null
      this.#away.over()
      const depth = counts.reduce((sum, each) => sum + each.depth, 0)
      const oldest = Math.min(...counts.map((each) => each.oldestPublishedAt ?? Number.POSITIVE_INFINITY))
      const undone = this.#partitions.reduce((sum, partition) => sum + partition.undone, 0)
      this.#waiting.load.inQueue = Math.max(0, depth - undone)
      this.oldestPublishedAt = Number.isFinite(oldest) ? oldest : null
      this.#lookedAt = askedAt
      this.#depths = counts.map(({ depth: own }) => own)
      looked((partition) => this.#depths[partition])
    } catch (error) {
      // The last answer stands.
      this.#met = troubleIn(error)
      this.#unanswered = `The command queue is unavailable: ${errorMessage(error)}`
    }
  }

  #held(): void {
    if (this.#heldTold) return
    this.#heldTold = true
    tell('headrace:notice', () => ({
      app: this.#definition.name,
      level: 'warn',
      message: `Partitions of the topic '${this.#topic.name}' are held by another process, or by a process that died a moment ago. This node keeps requesting them until they are free.`,
    }))
  }
}

function unconfirmed({ command, id }: CommandMessage, error: HeadraceError): HeadraceError {
  return new HeadraceError(
    error.code,
    `The queue did not confirm command '${command}' with id ${id}: ${error.message} The queue may have stored the command, in which case the command will be applied. Resend it with the same id.`,
    { retryAfterMs: 1_000, cause: error },
  )
}
