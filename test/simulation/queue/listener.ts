/** A simulated program that consumes the app's events through `headrace/queue`. */
import { createQueue } from '../../../dist/components/queue/index.js'
import type { Rule } from '../rules/rule.ts'
import type { Process, World } from '../world.ts'
import { type CountedEvent, eventTopic, openEngine } from './queues.ts'

/** How long the consumer's partitions stay leased after the consumer has died, in milliseconds. */
const leaseTtlMs = 2_000

export const createListener =
  (world: World, rules: Required<Rule>) =>
  async ({ name, random }: Process): Promise<void> => {
    const queue = createQueue({ engine: openEngine(), onError: () => {} })
    for (;;) {
      try {
        await queue.declare(eventTopic, { partitions: 2 })
        await queue.consumer.run<CountedEvent>(
          eventTopic,
          async ({ id, key, value }) => {
            const { now: atMs, lastFaultAt } = world
            rules.eventReceived({ event: id, key, command: value.id, n: value.n, atMs, lastFaultAt })
            world.log(`${name} receives the event that ${value.id} is number ${value.n} of '${key}'`)
            await world.sleep(random.int(random.chance(0.1) ? 500 : 5))
          },
          { leaseTtlMs },
        )
        return
      } catch (error) {
        world.log(`${name} cannot listen: ${String(error)}`)
        await world.sleep(500)
      }
    }
  }
