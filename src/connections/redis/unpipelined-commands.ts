/**
 * Sends Redis commands immediately, even on a client with `enableAutoPipelining`. Automatic pipelines have two
 * problems: they lose the command name of a `callBuffer`, and in a cluster, ioredis 5 assigns a script to a pipeline by
 * its digest instead of its key.
 *
 * Every write must be sent this way. A write that waited in a pipeline would be overtaken by later writes.
 */
import type { Cluster, Redis } from 'ioredis'

type Send = (...args: readonly (string | number | Buffer)[]) => Promise<unknown>

/** `text` returns the strings of the reply as text, and `bytes` returns them as buffers. */
export type Unpipelined = Readonly<Record<'text' | 'bytes', Send>>

export function unpipelined(client: Redis | Cluster, command: string): Unpipelined {
  const { string, buffer } = client.createBuiltinCommand(command) as Record<'string' | 'buffer', Send>
  return { text: string.bind(client), bytes: buffer.bind(client) }
}
