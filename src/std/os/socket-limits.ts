/** The operating system's limits on the connections of a server. Only Linux reports them. */
import { readFileSync } from 'node:fs'

/**
 * The number of connections that may wait to be accepted. Linux lowers it to `net.core.somaxconn`. A connection beyond
 * the backlog is delayed by a second or more, until TCP retransmits its first packet.
 */
export const listenBacklog = 65_535

/** The file descriptors that callers must leave for databases, for the node's other processes, and for the operator port. */
export const reservedFiles = 200

/** Returns null if the limit is unknown. The limit may be `Infinity`. */
export function readOpenFilesLimit(limits: string | null = readOrNull('/proc/self/limits')): number | null {
  const soft = /^Max open files\s+(\d+|unlimited)/m.exec(limits ?? '')?.[1]
  if (soft === undefined) return null
  return soft === 'unlimited' ? Number.POSITIVE_INFINITY : Number(soft)
}

/** Returns null if the limit is unknown. */
export function readBacklogLimit(): number | null {
  return Number(readOrNull('/proc/sys/net/core/somaxconn')) || null
}

function readOrNull(file: string): string | null {
  try {
    return readFileSync(file, 'utf8')
  } catch {
    return null
  }
}
