/**
 * Requests through `headrace/client`, which selects nodes, waits and retries by itself. The client's results are
 * checked against the same rules as plain HTTP responses.
 */
import { ClientError, createClient, type Fetch } from '../../../dist/client/index.js'
import type { Random } from '../../../dist/std/random.js'
import { keys } from '../app.ts'
import { fetchFrom, port } from '../net/fetch.ts'
import type { Command } from '../rules/rule.ts'
import type { Action, Caller } from './caller.ts'
import { chooseCommand } from './commands.ts'
import { readOnAllNodes } from './queries.ts'

/** The error codes after which a command may still take effect. Every other error code means that nothing was written. */
const inDoubtCodes: ReadonlySet<string> = new Set(['outcome-unknown', 'outcome-pending', 'wait-aborted'])

type Client = ReturnType<typeof createClient>
/** One client per caller, which is reused for the caller's whole lifetime. */
const clients = new WeakMap<Caller, Client>()

function clientOf(caller: Caller): Client {
  const known = clients.get(caller)
  if (known !== undefined) return known
  const urls = caller.nodes.map(({ host }) => `http://${host}:${port}`)
  const client = createClient({ urls, fetch: withStableIds(caller, fetchFrom()) })
  clients.set(caller, client)
  return client
}

/** The HTTP header that carries the deterministic name of a call whose command id the client generates. */
const callHeader = 'x-call'

/**
 * Wraps `fetch` to make command ids deterministic, because the client's random ids do not depend on the seed. Replaces
 * each id with the name of its call in requests, and restores the id in responses.
 */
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

/** Returns a signal that aborts after `ms` milliseconds. */
function abortAfter(ms: number): AbortSignal {
  const controller = new AbortController()
  setTimeout(() => controller.abort(), ms)
  return controller.signal
}

const randomTimeoutMs = (random: Random): number => random.pick([500, 5_000, 30_000])

/** Sends one command through the client. Usually retries until the outcome is known, but sometimes gives up, as a real caller might. */
export const clientCommand: Action = async (caller, id, random) => {
  const { world, rules } = caller
  const client = clientOf(caller)
  const { method: name, key } = chooseCommand(random)
  const command: Command = { id, caller: caller.name, key }
  const input = { name: command.key, ...(name !== 'raise' && random.chance(0.1) ? { fails: 1 } : {}) }
  // A caller can resend a command only if the caller chose the id itself.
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
      // These statuses are expected from a node that is unreachable, overloaded or shutting down.
      const isExpected = status === 0 || status === 429 || status > 500
      if (!isExpected && !inDoubtCodes.has(code)) world.reportViolation('no-surprise', `${id}: ${status} ${error.message}`)
      if (usesGeneratedId || !isInDoubt || !keepsRetrying) return
    }
  }
}

/** Sends one query through the client, which selects the node. */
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
