/** Sends queries over HTTP. Querying all nodes at once reveals a node that has missed the latest changes. */
import { keys } from '../app.ts'
import type { Node } from '../node.ts'
import type { Action, Caller } from './caller.ts'

/**
 * Sends one query to a node, and returns true if the node returned a result. If `key` is null, the query is for the sum
 * of all counters.
 */
async function read(caller: Caller, node: Node, query: string, key: string | null): Promise<boolean> {
  const request = { node: node.name, key }
  caller.rules.readStarted(request)
  const response = await caller.send({ method: 'GET', url: `/queries/${query}${key === null ? '' : `?name=${key}`}` }, node, 10_000)
  if (response?.status !== 200) return false
  caller.world.log(`${caller.name} reads ${response.body} for ${query} '${key ?? ''}' at ${node.name}`)
  caller.rules.readFinished(request, Number(response.body))
  return true
}

/** Runs, on every node, the cached queries that a change of this counter invalidates. */
export async function readOnAllNodes(caller: Caller, key: string): Promise<void> {
  const keyed = (node: Node) => [read(caller, node, 'counter.count', key), read(caller, node, 'counter.total', null)]
  const live = (node: Node) => [read(caller, node, 'counter.live', key), read(caller, node, 'counter.live-total', null)]
  await Promise.all([...caller.nodes.flatMap(keyed), ...(caller.hasLiveQueries ? caller.nodes.flatMap(live) : [])])
}

export const query: Action = async (caller, _, random) => {
  const key = keys[random.zipf(keys.length)] as string
  const name = random.pick(['counter.count', caller.hasLiveQueries ? 'counter.live' : 'counter.count', 'counter.now'])
  caller.waitsFor = `the counter '${key}'`
  if (random.chance(0.3)) await readOnAllNodes(caller, key)
  while (!(await read(caller, caller.node, name, key))) {
    if (random.chance(0.7)) caller.node = random.pick(caller.nodes)
    await caller.world.sleep(20 + random.int(200))
  }
}
