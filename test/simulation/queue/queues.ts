/** The queues of the simulated app. One queue delivers commands to the app, and the other receives the events that the commands emit. */
import type { AppDefinition } from '../../../dist/entries/index.js'
import { postgresQueue } from '../../../dist/entries/postgres.js'

/** The queue-related options of the app's definition. */
export type Queues = Pick<AppDefinition, 'queue' | 'events' | 'queuePartitions'>

/** The payload of an event. It states that the command `id` incremented the counter `key` to the value `n`. */
export interface CountedEvent {
  readonly id: string
  readonly key: string
  readonly n: number
}

export const eventTopic = 'counted'
export const commandTopic = 'counters.commands'

export const openEngine = (): ReturnType<typeof postgresQueue> =>
  postgresQueue({ url: 'postgres://sim@queue:5432/queue', connectionsMax: 4 })

/** Specifies whether commands, events or both go through a queue in a simulation run. */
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
