/** The requests that callers send to the app's counters. To add a kind of request, write a function here and add it to `mix`. */
import type { Request } from '../http.ts'
import type { Command } from '../rules/rule.ts'
import type { Action, Caller } from './caller.ts'
import { clientQuery, clientCommand } from './client.ts'
import { chooseCommand } from './commands.ts'
import { readOnAllNodes, query } from './queries.ts'

const jsonHeaders = { 'content-type': 'application/json' }

/** Sends one command. Some of these requests wait only for status 202, and poll for the outcome later. */
const singleCommand: Action = async (caller, id, random) => {
  const { method, key } = chooseCommand(random)
  const command: Command = { id, caller: caller.name, key }
  const isAsync = random.chance(0.3)
  const name = `counter.${method}`
  const fails = method !== 'raise' && random.chance(0.1) ? { fails: 1 + random.int(2) } : {}
  const request: Request = {
    method: 'POST',
    url: `/commands/${name}`,
    headers: { ...jsonHeaders, 'idempotency-key': id, ...(isAsync ? { prefer: 'respond-async' } : {}) },
    payload: JSON.stringify({ name: command.key, ...fails }),
  }
  caller.world.log(`${caller.name} sends ${method} for '${key}' as ${id}${isAsync ? ', and does not wait' : ''}`)
  const response = await caller.sendWithRetry(request, random)
  if (response === null) return
  caller.rules.accepted(command)
  if (response.status === 202) {
    caller.world.log(`${caller.name} receives confirmation that ${id} is accepted`)
    caller.trackBackground(pollOutcome(caller, command, name))
    return
  }
  caller.recordOutcome(command, response.body)
  if (random.chance(0.2)) await readOnAllNodes(caller, command.key)
  // Sometimes resend the command, to check that a duplicate gets the same response.
  const repeated = random.chance(0.1) ? await caller.sendWithRetry(request, random) : null
  if (repeated?.status === 200) caller.recordOutcome(command, repeated.body)
}

/**
 * Polls random nodes until one returns the command's outcome. Some polls request the outcome as a server-sent event.
 * Pass false for `isKnown` if the command was published to the queue, because the nodes do not know such a command
 * until they consume it.
 */
export async function pollOutcome(caller: Caller, command: Command, name: string, isKnown = true): Promise<void> {
  const { world, nodes, process } = caller
  for (;;) {
    await world.sleep(process.random.int(300))
    const asEvent = process.random.chance(0.3)
    const headers: Record<string, string> = asEvent ? { accept: 'text/event-stream' } : {}
    const response = await caller.send(
      { method: 'GET', url: `/outcomes/${name}/${command.id}`, headers },
      process.random.pick(nodes),
      10_000,
    )
    const outcome = asEvent ? /^event: outcome\n(?:id: .*\n)?data: (.*)$/m.exec(response?.body ?? '')?.[1] : response?.body
    if (response?.status === 200 && outcome !== undefined) {
      if (!name.startsWith('counter.version')) caller.recordOutcome(command, outcome)
      return
    }
    // A node with an older version of the app does not know the command's name, so `command-unknown` is not a violation.
    if (response?.status === 404 && isKnown && !response.body.includes('command-unknown')) {
      caller.rules.reportedUnknown(command, response.body)
      return
    }
    if (response?.status === 500) {
      world.reportViolation('no-surprise', `outcome of ${command.id}: ${response.body}`)
      return
    }
    caller.waitsFor = `the outcome of ${command.id}`
  }
}

/** Sends many commands in one bulk request. The node accepts the lines of the request in order. */
const bulkCommands: Action = async (caller, id, random) => {
  const { method, key } = chooseCommand(random, ['raise', 'raise', 'bump', 'bump', 'tally'])
  const commands = Array.from({ length: 1 + random.int(40) }, (_, n): Command => ({ id: `${id}.${n}`, caller: caller.name, key }))
  const payload = commands.map((command) => `${JSON.stringify({ id: command.id, input: { name: key } })}\n`).join('')
  const request: Request = {
    method: 'POST',
    url: `/commands/counter.${method}`,
    headers: { 'content-type': 'application/x-ndjson' },
    payload,
  }
  caller.world.log(`${caller.name} sends ${method} ${commands.length} times for '${key}' as ${id}`)
  for (let first = true; ; first = false) {
    const response = await caller.sendWithRetry(request, random)
    if (response === null) return
    const lines = response.body.trim().split('\n')
    const isDone = (line: string): boolean => line.includes('"status":"committed"')
    const isAll = lines.length === commands.length && lines.every(isDone)
    // If the first attempt returned an outcome for every line, the commands were accepted in the order of the lines.
    if (isAll && first) for (const command of commands) caller.rules.accepted(command)
    for (const [n, line] of lines.entries()) if (isDone(line)) caller.recordOutcome(commands[n] as Command, line)
    if (isAll) return
    caller.world.log(`${caller.name} has no outcome for some of ${id}`)
    await caller.world.sleep(100 + random.int(200))
  }
}

/**
 * Sends a command that only nodes with the newest version of the app know. Once stored in home, the command waits until
 * such a node applies it.
 */
const newestVersionCommand: Action = async (caller, id, random) => {
  const version = Math.max(...caller.nodes.map((node) => node.version))
  if (version === 0) return
  const name = `counter.version${version}`
  const command: Command = { id, caller: caller.name, key: 'a' }
  const request: Request = {
    method: 'POST',
    url: `/commands/${name}`,
    headers: { ...jsonHeaders, 'idempotency-key': id, prefer: 'respond-async' },
    payload: JSON.stringify({ name: command.key }),
  }
  for (let attempt = 0; attempt < 20; attempt++) {
    caller.waitsFor = `${name} ${id}`
    // A node that has been upgraded to an even newer version also knows the command.
    const response = await caller.send(request, random.pick(caller.nodes.filter((node) => node.version >= version)))
    if (response?.status === 202) caller.trackBackground(pollOutcome(caller, command, name))
    if (response !== null && response.status < 300) return
    await caller.world.sleep(100)
  }
}

/**
 * Sends one command, and reads its counter on every node both while the command runs and after its outcome. A node that
 * caches the old value between home's commit and phase 2 then returns that value.
 */
const watchedCommand: Action = async (caller, id, random) => {
  const { method, key } = chooseCommand(random, ['add', 'raise', 'bump'])
  const command: Command = { id, caller: caller.name, key }
  const headers = { ...jsonHeaders, 'idempotency-key': id }
  caller.world.log(`${caller.name} sends ${method} for '${key}' as ${id}, and reads meanwhile`)
  let isWaiting = true
  const watch = async (): Promise<void> => {
    for (let pauseMs = 2 + random.int(8); ; pauseMs = Math.min(2 * pauseMs, 1_000)) {
      await caller.world.sleep(pauseMs)
      if (!isWaiting) return
      await readOnAllNodes(caller, key)
    }
  }
  caller.trackBackground(watch())
  const request: Request = { method: 'POST', url: `/commands/counter.${method}`, headers, payload: JSON.stringify({ name: key }) }
  const response = await caller.sendWithRetry(request, random)
  isWaiting = false
  if (response === null) return
  caller.rules.accepted(command)
  if (response.status === 200) caller.recordOutcome(command, response.body)
  // After a pause, home no longer lists the batch as unfinished.
  await caller.world.sleep(random.pick([0, 400]))
  await readOnAllNodes(caller, key)
}

/**
 * Sends table commands in quick succession, each of them twice, without waiting for responses. So batches get head starts, and a
 * duplicate can arrive while the original commits. These commands have no order among each other.
 */
const overlappingCommands: Action = async (caller, id, random) => {
  const send = async (command: Command, method: string, fails: number): Promise<void> => {
    const headers = { ...jsonHeaders, 'idempotency-key': command.id }
    const payload = JSON.stringify({ name: command.key, fails })
    const response = await caller.sendWithRetry({ method: 'POST', url: `/commands/counter.${method}`, headers, payload }, random)
    if (response?.status === 200) caller.recordOutcome(command, response.body)
  }
  const sending: Promise<void>[] = []
  caller.world.log(`${caller.name} sends overlapping commands as ${id}`)
  for (let n = 0; n < 4; n++) {
    const { method, key } = chooseCommand(random, ['bump', 'bump', 'tally'])
    const fails = random.chance(0.1) ? 1 : 0
    for (let copy = 0; copy < 2; copy++) {
      sending.push(send({ id: `${id}.${n}`, caller: caller.name, key }, method, fails))
      await caller.world.sleep(random.int(3))
    }
  }
  await Promise.all(sending)
}

const repeat = (count: number, action: Action): Action[] => new Array<Action>(count).fill(action)

export const mix: readonly Action[] = [
  ...repeat(7, query),
  ...repeat(4, bulkCommands),
  ...repeat(8, singleCommand),
  ...repeat(2, overlappingCommands),
  ...repeat(1, newestVersionCommand),
  ...repeat(6, clientCommand),
  ...repeat(2, clientQuery),
]

/** The further requests of an app with live queries. */
export const liveMix: readonly Action[] = repeat(5, watchedCommand)

/** The further requests of an app that has several databases and several nodes. */
export const phaseTwoMix: readonly Action[] = repeat(7, watchedCommand)
