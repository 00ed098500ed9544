/** The queues of the app: one that commands come through, and one that hears what they emit. */
import type { AppDefinition } from 'headrace'
import { postgresQueue } from 'headrace/postgres'

/** As the app is defined with them. */
export type Queues = Pick<AppDefinition, 'queue' | 'events' | 'queuePartitions'>

/** What an event says: the command of this id has counted its key up to `n`. */
export interface CountedEvent {
  readonly id: string
  readonly key: string
  readonly n: number
}

export const eventTopic = 'counted'
export const commandTopic = 'counters.commands'

export const openEngine = (): ReturnType<typeof postgresQueue> =>
  postgresQueue({ url: 'postgres://sim@queue:5432/queue', connectionsMax: 4 })

/** What goes through a queue in a history. */
export interface QueueUsage {
  readonly commands: boolean
  readonly events: boolean
}

export function queuesOf({ commands, events }: QueueUsage): Queues {
  const engine = openEngine()
  return {
    ...(commands ? { queue: engine, queuePartitions: 2 } : {}),
    ...(events ? { events: { topics: { [eventTopic]: { partitions: 2 } }, queue: engine } } : {}),
  }
}

export const emitOptions = (
  { events }: Queues,
  message: CountedEvent,
): { readonly emit?: readonly { topic: string; message: CountedEvent }[] } =>
  events === undefined ? {} : { emit: [{ topic: eventTopic, message }] }
