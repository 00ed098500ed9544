/** Opens and closes the queues and logs of a running app, from which it reads commands and to which it publishes events. */
import type { Definition } from '../../app/definition.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { CommandLog, type CommandLogDependencies } from '../command-log/command-log.ts'
import { CommandQueue, type CommandQueueDependencies } from './command-queue.ts'
import { type EventRelayOptions, EventRelay } from './event-relay.ts'

export interface Queues {
  readonly commands: CommandQueue | null
  readonly log: CommandLog | null
  readonly relay: EventRelay
  /** Stops taking new commands. */
  stop(): void
  close(): Promise<void>
}

/** The engines cannot be reopened afterwards. */
export async function closeEngines({ queue, log = null, events, eventLog = null, partition }: Definition): Promise<void> {
  // Partitions in one process share the engines, so their node closes them.
  if (partition !== undefined) return
  const engines = new Set([queue, log, events?.queue ?? eventLog].filter((engine) => engine !== null))
  await Promise.all([...engines].map((engine) => engine.close()))
}

/**
 * Opens both the source of commands and the event relay, or neither. Throws if the command queue cannot be opened. If
 * `isFirst` is true (there is no previous owner and no other node), also throws if the event queue fails with a
 * permanent error.
 */
export async function openQueues(dependencies: CommandQueueDependencies & CommandLogDependencies, isFirst: boolean): Promise<Queues> {
  const { definition, home } = dependencies
  const { name, queue, log: source = null } = definition
  let commands: CommandQueue | null = null
  let log: CommandLog | null = null
  let relay: EventRelay | null = null
  const close = async (): Promise<void> => {
    await Promise.all([commands?.close(), log?.close(), relay?.close()])
    // Keep the engines open if home is shared, because a node that hands over ownership may become the owner again.
    if (!home.shared) await closeEngines(definition)
  }
  try {
    relay = await EventRelay.open(
      { app: name, partition: definition.partition?.index, target: targetOf(definition), source, failFast: isFirst },
      home,
    )
    if (queue !== null) commands = await CommandQueue.open(queue, dependencies)
    if (source !== null) log = await CommandLog.open(source, dependencies, isFirst)
    return { commands, log, relay, stop: () => (commands ?? log)?.stop(), close }
  } catch (error) {
    await close().catch(() => undefined)
    throw error
  }
}

function targetOf({ queue, log = null, events, eventLog }: Definition): EventRelayOptions['target'] {
  if (events === null) return null
  const engine = events.queue ?? eventLog ?? queue ?? log
  if (engine !== null) return { engine, topics: events.topics }
  throw new HeadraceError(
    'option-invalid',
    'The app emits events but has no queue for them. Set events.queue in defineApp, or start the app with a queue (--queue).',
  )
}
