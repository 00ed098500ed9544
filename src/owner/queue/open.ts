/** The queues of a running app: the one that commands come through, and the one that events go to. */
import type { Definition } from '../../app/definition.ts'
import { HeadraceError } from '../../std/errors.ts'
import { CommandQueue, type CommandQueueParts } from './command-queue.ts'
import { type EventQueue, EventRelay } from './event-relay.ts'

export interface Queues {
  readonly commands: CommandQueue | null
  readonly relay: EventRelay
  close(): Promise<void>
}

/** Ends the connections to the queues of an app, which cannot be opened again after that. */
export async function closeEngines({ queue, events }: Definition): Promise<void> {
  const engines = new Set([queue, events?.queue ?? null].filter((engine) => engine !== null))
  await Promise.all([...engines].map((engine) => engine.close()))
}

/** Opens both, or neither. Throws what the queue in front refuses with, and with `isFirst` what that of events refuses for good. */
export async function openQueues(parts: CommandQueueParts, isFirst: boolean): Promise<Queues> {
  const { definition, waiting, home } = parts
  const { name, queue } = definition
  let commands: CommandQueue | null = null
  let relay: EventRelay | null = null
  const close = async (): Promise<void> => {
    await Promise.all([commands?.close(), relay?.close()])
    // A node that leaves home to another one may own it again.
    if (!home.shared) await closeEngines(definition)
  }
  try {
    relay = await EventRelay.open({ app: name, target: targetOf(definition), mayRefuse: isFirst }, home, (more, moreSetAside) => {
      waiting.load.events += more
      waiting.load.deadEvents += moreSetAside
    })
    if (queue !== null) commands = await CommandQueue.open(queue, parts)
    return { commands, relay, close }
  } catch (error) {
    await close().catch(() => undefined)
    throw error
  }
}

function targetOf({ queue, events }: Definition): EventQueue['target'] {
  if (events === null) return null
  const engine = events.queue ?? queue
  if (engine !== null) return { engine, topics: events.topics }
  throw new HeadraceError(
    'option-invalid',
    'The app emits events, and has no queue for them: give events.queue to defineApp, or start it with a queue (--queue).',
  )
}
