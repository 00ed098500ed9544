/** Simulates programs that publish commands to the app's queue instead of sending them over HTTP. */
import { createQueue, type Queue } from '../../../dist/components/queue/index.js'
import { commandTopic, openEngine } from '../queue/queues.ts'
import type { Command } from '../rules/rule.ts'
import type { Action, Caller } from './caller.ts'
import { chooseCommand } from './commands.ts'
import { pollOutcome } from './requests.ts'

const queues = new WeakMap<Caller, Queue>()

function queueOf(caller: Caller): Queue {
  let queue = queues.get(caller)
  if (queue === undefined) {
    queue = createQueue({ engine: openEngine(), onError: () => {} })
    queues.set(caller, queue)
  }
  return queue
}

/**
 * Publishes one command. A message with a key is ordered with the caller's HTTP commands for that key. If the message
 * has no key, the node computes the key, and the order is not checked.
 */
export const publish: Action = async (caller, id, random) => {
  const { world } = caller
  const { method, key } = chooseCommand(random)
  const name = `counter.${method}`
  const isKeyed = random.chance(0.7)
  const command: Command = { id, caller: isKeyed ? caller.name : id, key }
  world.log(`${caller.name} publishes ${id} for '${key}'${isKeyed ? '' : ', and names no key'}`)
  for (;;) {
    caller.waitsFor = `the queue to take ${id}`
    try {
      await queueOf(caller).producer.publish(commandTopic, { name: key }, { id, headers: { type: name }, ...(isKeyed ? { key } : {}) })
      break
    } catch (error) {
      world.log(`the queue does not take ${id} of ${caller.name}: ${String(error)}`)
      await world.sleep(100 + random.int(500))
    }
  }
  world.log(`${caller.name} receives confirmation that the queue has ${id}`)
  caller.rules.accepted(command)
  caller.trackBackground(pollOutcome(caller, command, name, false))
}
