/**
 * Commands that are sent at once, also by a client with `enableAutoPipelining`. Its
 * pipelines lose the name of a `callBuffer`, and in a cluster ioredis 5 sorts scripts
 * into them by their digest instead of their key.
 *
 * Every write goes this way: one in a pipeline would be overtaken by later ones.
 */
import type { Cluster, Redis } from 'ioredis'

type Send = (...args: readonly (string | number | Buffer)[]) => Promise<unknown>

/** Strings in the answer come as `text` or as `bytes`. */
export type Unpipelined = Readonly<Record<'text' | 'bytes', Send>>

export function unpipelined(client: Redis | Cluster, command: string): Unpipelined {
  const { string, buffer } = client.createBuiltinCommand(command) as Record<'string' | 'buffer', Send>
  return { text: string.bind(client), bytes: buffer.bind(client) }
}
