/** Calls through `headrace/client`: it chooses the nodes, waits, and sends again by itself. What it tells is held against the same rules. */
import { ClientError, createClient, type Fetch } from 'headrace/client'
import type { Random } from '../../../dist/std/random.js'
import { keys } from '../app.ts'
import { fetchFrom, port } from '../net/fetch.ts'
import type { Command } from '../rules/rule.ts'
import type { Action, Caller } from './caller.ts'
import { chooseCommand } from './commands.ts'
import { readOnAllNodes } from './queries.ts'

/** After these errors the command may take effect all the same; after every other one nothing was written. */
const inDoubtCodes: ReadonlySet<string> = new Set(['outcome-unknown', 'outcome-pending', 'wait-aborted'])

type Client = ReturnType<typeof createClient>
/** The client of each caller lives as long as it. */
const clients = new WeakMap<Caller, Client>()

function clientOf(caller: Caller): Client {
  const known = clients.get(caller)
  if (known !== undefined) return known
  const urls = caller.nodes.map(({ host }) => `http://${host}:${port}`)
  const client = createClient({ urls, fetch: withStableIds(caller, fetchFrom()) })
  clients.set(caller, client)
  return client
}

/** The header field by which a call that leaves its id to the client says its name. */
const callHeader = 'x-call'

/** The client makes ids by a chance that no seed repeats: on their way they become the names of their calls, and back again. */
function withStableIds(caller: Caller, fetch: Fetch): Fetch {
  const ids = new Map<string, string>()
  return async (url, init) => {
    const { [callHeader]: name, ...headers } = init.headers
    const id = headers['idempotency-key']
    if (name === undefined) return fetch(url, init)
    if (id !== undefined) {
      const before = ids.get(name) ?? id
      ids.set(name, before)
      if (id !== before) caller.world.reportViolation('once', `${caller.name} sends ${name} under another id than before`)
      headers['idempotency-key'] = name
    }
    const generatedId = ids.get(name) ?? name
    const reply = await fetch(url.replace(generatedId, name), { ...init, headers })
    return { ...reply, text: async () => (await reply.text()).replace(`{"id":"${name}"`, `{"id":"${generatedId}"`) }
  }
}

/** Ends a wait early. */
function abortAfter(ms: number): AbortSignal {
  const controller = new AbortController()
  setTimeout(() => controller.abort(), ms)
  return controller.signal
}

const randomTimeoutMs = (random: Random): number => random.pick([500, 5_000, 30_000])

/** One command, sent until its outcome is known; or given up, as a caller may. */
export const clientCommand: Action = async (caller, id, random) => {
  const { world, rules } = caller
  const client = clientOf(caller)
  const { method: name, key } = chooseCommand(random)
  const command: Command = { id, caller: caller.name, key }
  const input = { name: command.key, ...(name !== 'raise' && random.chance(0.1) ? { fails: 1 } : {}) }
  // Only who has an id can ask again.
  const usesGeneratedId = random.chance(0.3)
  const keepsRetrying = random.chance(0.8)
  const since = world.now
  let isInDoubt = false
  for (;;) {
    caller.waitsFor = `${name} ${id} of its client`
    const options = {
      timeoutMs: randomTimeoutMs(random),
      headers: { [callHeader]: id },
      ...(usesGeneratedId ? {} : { id }),
      ...(random.chance(0.1) ? { signal: abortAfter(random.int(2_000)) } : {}),
    }
    world.log(`${caller.name} calls ${name} for '${command.key}' as ${id}`)
    try {
      const outcome = await client.counter[name](input, options)
      rules.accepted(command)
      caller.recordOutcome(command, JSON.stringify({ ...outcome, id }))
      rules.waited(`${name} ${id} of the client of ${caller.name}`, world.now - Math.max(since, world.faultFreeSince))
      if (random.chance(0.3)) await readOnAllNodes(caller, command.key)
      return
    } catch (error) {
      if (!(error instanceof ClientError)) throw error
      const { code, status } = error
      world.log(`the client of ${caller.name} says '${code}' for ${id}`)
      if (code === 'outcome-pending') rules.accepted(command)
      isInDoubt ||= inDoubtCodes.has(code)
      if (!isInDoubt) rules.refused(command, code)
      // A node that is away, has no room, or stops.
      const isExpected = status === 0 || status === 429 || status > 500
      if (!isExpected && !inDoubtCodes.has(code)) world.reportViolation('no-surprise', `${id}: ${status} ${error.message}`)
      if (usesGeneratedId || !isInDoubt || !keepsRetrying) return
    }
  }
}

/** A query, of any node. */
export const clientQuery: Action = async (caller, id, random) => {
  const { world, rules } = caller
  const client = clientOf(caller)
  const key = keys[random.zipf(keys.length)] as string
  caller.waitsFor = `the counter '${key}', by its client`
  const read = { node: `the client of ${caller.name}`, key }
  rules.readStarted(read)
  try {
    const n: unknown = await client.query.counter.count({ name: key }, { timeoutMs: randomTimeoutMs(random) })
    world.log(`the client of ${caller.name} reads ${n} for '${key}'`)
    rules.readFinished(read, Number(n))
  } catch (error) {
    if (!(error instanceof ClientError)) throw error
    world.log(`the client of ${caller.name} says '${error.code}' for ${id}`)
  }
}
