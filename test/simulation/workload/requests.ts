/** What callers do with the counters of the app. A new kind of request is a function here, and a place in `mix`. */
import type { Request } from '../http.ts'
import type { Command } from '../rules/rule.ts'
import type { Act, Caller } from './caller.ts'
import { ask, call } from './client.ts'
import { chooseCommand } from './commands.ts'
import { everywhere, query } from './queries.ts'

const json = { 'content-type': 'application/json' }

/** One command; some want no more than 202, and ask for the outcome later. */
const add: Act = async (caller, id, random) => {
  const { verb, key } = chooseCommand(random)
  const command: Command = { id, caller: caller.name, key }
  const later = random.chance(0.3)
  const name = `counter.${verb}`
  const fails = verb !== 'raise' && random.chance(0.1) ? { fails: 1 + random.int(2) } : {}
  const request: Request = {
    method: 'POST',
    url: `/commands/${name}`,
    headers: { ...json, 'idempotency-key': id, ...(later ? { prefer: 'respond-async' } : {}) },
    payload: JSON.stringify({ name: command.key, ...fails }),
  }
  caller.world.log(`${caller.name} sends ${verb} for '${key}' as ${id}${later ? ', and does not wait' : ''}`)
  const answer = await caller.ask(request, random)
  if (answer === null) return
  caller.rules.accepted(command)
  if (answer.status === 202) {
    caller.world.log(`${caller.name} hears that ${id} is accepted`)
    caller.aside(outcomeOf(caller, command, name))
    return
  }
  caller.learn(command, answer.body)
  if (random.chance(0.2)) await everywhere(caller, command.key)
  // A copy that comes later gets the same answer.
  const again = random.chance(0.1) ? await caller.ask(request, random) : null
  if (again?.status === 200) caller.learn(command, again.body)
}

/** Asks all nodes in turn, until one has it; some ask to be told by an event. Of what others have put into the queue a node hears when it takes it. */
export async function outcomeOf(caller: Caller, command: Command, name: string, isKnown = true): Promise<void> {
  const { world, nodes, process } = caller
  for (;;) {
    await world.pause(process.random.int(300))
    const asEvent = process.random.chance(0.3)
    const headers: Record<string, string> = asEvent ? { accept: 'text/event-stream' } : {}
    const answer = await caller.send({ method: 'GET', url: `/outcomes/${name}/${command.id}`, headers }, process.random.pick(nodes), 10_000)
    const outcome = asEvent ? /^event: outcome\n(?:id: .*\n)?data: (.*)$/m.exec(answer?.body ?? '')?.[1] : answer?.body
    if (answer?.status === 200 && outcome !== undefined) {
      if (!name.startsWith('counter.version')) caller.learn(command, outcome)
      return
    }
    // A node whose app is older does not know the command.
    if (answer?.status === 404 && isKnown && !answer.body.includes('command-unknown')) {
      caller.rules.denied(command, answer.body)
      return
    }
    if (answer?.status === 500) {
      world.violate('no-surprise', `outcome of ${command.id}: ${answer.body}`)
      return
    }
    caller.waitsFor = `the outcome of ${command.id}`
  }
}

/** Many commands in one request: its lines are taken in their order. */
const bulk: Act = async (caller, id, random) => {
  const { verb, key } = chooseCommand(random, ['raise', 'raise', 'bump', 'bump', 'tally'])
  const commands = Array.from({ length: 1 + random.int(40) }, (_, n): Command => ({ id: `${id}.${n}`, caller: caller.name, key }))
  const payload = commands.map((command) => `${JSON.stringify({ id: command.id, input: { name: key } })}\n`).join('')
  const request: Request = {
    method: 'POST',
    url: `/commands/counter.${verb}`,
    headers: { 'content-type': 'application/x-ndjson' },
    payload,
  }
  caller.world.log(`${caller.name} sends ${verb} ${commands.length} times for '${key}' as ${id}`)
  for (let first = true; ; first = false) {
    const answer = await caller.ask(request, random)
    if (answer === null) return
    const lines = answer.body.trim().split('\n')
    const isDone = (line: string): boolean => line.includes('"status":"committed"')
    const isAll = lines.length === commands.length && lines.every(isDone)
    // Those of a request that was answered whole were accepted in their order.
    if (isAll && first) for (const command of commands) caller.rules.accepted(command)
    for (const [n, line] of lines.entries()) if (isDone(line)) caller.learn(commands[n] as Command, line)
    if (isAll) return
    caller.world.log(`${caller.name} has no outcome for some of ${id}`)
    await caller.world.pause(100 + random.int(200))
  }
}

/** A command that only the nodes with the newest version of the app know. Once it is kept, it waits for one of them. */
const newest: Act = async (caller, id, random) => {
  const version = Math.max(...caller.nodes.map((node) => node.version))
  if (version === 0) return
  const name = `counter.version${version}`
  const command: Command = { id, caller: caller.name, key: 'a' }
  const request: Request = {
    method: 'POST',
    url: `/commands/${name}`,
    headers: { ...json, 'idempotency-key': id, prefer: 'respond-async' },
    payload: JSON.stringify({ name: command.key }),
  }
  for (let tries = 0; tries < 20; tries++) {
    caller.waitsFor = `${name} ${id}`
    // A node that is newer still knows it, too.
    const answer = await caller.send(request, random.pick(caller.nodes.filter((node) => node.version >= version)))
    if (answer?.status === 202) caller.aside(outcomeOf(caller, command, name))
    if (answer !== null && answer.status < 300) return
    await caller.world.pause(100)
  }
}

const times = (count: number, act: Act): Act[] => new Array<Act>(count).fill(act)

export const mix: readonly Act[] = [
  ...times(7, query),
  ...times(4, bulk),
  ...times(8, add),
  ...times(1, newest),
  ...times(6, call),
  ...times(2, ask),
]
