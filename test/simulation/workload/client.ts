/** Calls through `headrace/client`: it chooses the nodes, waits, and sends again by itself. What it tells is held against the same rules. */
import { ClientError, createClient, type Fetch } from 'headrace/client'
import type { Random } from '../../../dist/std/random.js'
import { keys } from '../app.ts'
import { fetchFrom, port } from '../net/fetch.ts'
import type { Command } from '../rules/rule.ts'
import type { Act, Caller } from './caller.ts'
import { chooseCommand } from './commands.ts'
import { everywhere } from './queries.ts'

/** After these errors the command may take effect all the same; after every other one nothing was written. */
const open: ReadonlySet<string> = new Set(['outcome-unknown', 'outcome-pending', 'wait-aborted'])

type Client = ReturnType<typeof createClient>
/** The client of each caller lives as long as it. */
const clients = new WeakMap<Caller, Client>()

function clientOf(caller: Caller): Client {
  const known = clients.get(caller)
  if (known !== undefined) return known
  const urls = caller.nodes.map(({ host }) => `http://${host}:${port}`)
  const client = createClient({ urls, fetch: named(caller, fetchFrom()) })
  clients.set(caller, client)
  return client
}

/** The header field by which a call that leaves its id to the client says its name. */
const callField = 'x-call'

/** The client makes ids by a chance that no seed repeats: on their way they become the names of their calls, and back again. */
function named(caller: Caller, fetch: Fetch): Fetch {
  const ids = new Map<string, string>()
  return async (url, init) => {
    const { [callField]: name, ...headers } = init.headers
    const id = headers['idempotency-key']
    if (name === undefined) return fetch(url, init)
    if (id !== undefined) {
      const before = ids.get(name) ?? id
      ids.set(name, before)
      if (id !== before) caller.world.violate('once', `${caller.name} sends ${name} under another id than before`)
      headers['idempotency-key'] = name
    }
    const own = ids.get(name) ?? name
    const reply = await fetch(url.replace(own, name), { ...init, headers })
    return { ...reply, text: async () => (await reply.text()).replace(`{"id":"${name}"`, `{"id":"${own}"`) }
  }
}

/** Ends a wait early. */
function abortAfter(ms: number): AbortSignal {
  const controller = new AbortController()
  setTimeout(() => controller.abort(), ms)
  return controller.signal
}

const limitOf = (random: Random): number => random.pick([500, 5_000, 30_000])

/** One command, sent until its outcome is known; or given up, as a caller may. */
export const call: Act = async (caller, id, random) => {
  const { world, rules } = caller
  const client = clientOf(caller)
  const { verb: name, key } = chooseCommand(random)
  const command: Command = { id, caller: caller.name, key }
  const input = { name: command.key, ...(name !== 'raise' && random.chance(0.1) ? { fails: 1 } : {}) }
  // Only who has an id can ask again.
  const leavesId = random.chance(0.3)
  const isPatient = random.chance(0.8)
  const since = world.now
  let mayBeThere = false
  for (;;) {
    caller.waitsFor = `${name} ${id} of its client`
    const options = {
      timeoutMs: limitOf(random),
      headers: { [callField]: id },
      ...(leavesId ? {} : { id }),
      ...(random.chance(0.1) ? { signal: abortAfter(random.int(2_000)) } : {}),
    }
    world.log(`${caller.name} calls ${name} for '${command.key}' as ${id}`)
    try {
      const outcome = await client.counter[name](input, options)
      rules.accepted(command)
      caller.learn(command, JSON.stringify({ ...outcome, id }))
      rules.waited(`${name} ${id} of the client of ${caller.name}`, world.now - Math.max(since, world.calmSince))
      if (random.chance(0.3)) await everywhere(caller, command.key)
      return
    } catch (error) {
      if (!(error instanceof ClientError)) throw error
      const { code, status } = error
      world.log(`the client of ${caller.name} says '${code}' for ${id}`)
      if (code === 'outcome-pending') rules.accepted(command)
      mayBeThere ||= open.has(code)
      if (!mayBeThere) rules.refused(command, code)
      // A node that is away, has no room, or stops.
      const mayBe = status === 0 || status === 429 || status > 500
      if (!mayBe && !open.has(code)) world.violate('no-surprise', `${id}: ${status} ${error.message}`)
      if (leavesId || !mayBeThere || !isPatient) return
    }
  }
}

/** A query, of any node. */
export const ask: Act = async (caller, id, random) => {
  const { world, rules } = caller
  const client = clientOf(caller)
  const key = keys[random.zipf(keys.length)] as string
  caller.waitsFor = `the counter '${key}', by its client`
  const read = { node: `the client of ${caller.name}`, key }
  rules.asks(read)
  try {
    const n: unknown = await client.query.counter.count({ name: key }, { timeoutMs: limitOf(random) })
    world.log(`the client of ${caller.name} reads ${n} for '${key}'`)
    rules.read(read, Number(n))
  } catch (error) {
    if (!(error instanceof ClientError)) throw error
    world.log(`the client of ${caller.name} says '${error.code}' for ${id}`)
  }
}
