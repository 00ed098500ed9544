/** Lets tests read from a command log in a loop. */
import type { LogEntry, LogReader } from '../../src/components/log/contract.ts'

/**
 * Reads the next entries, and throws if the reader is closed. A closed reader returns at once, so a loop that outlives
 * its test would otherwise block the process.
 */
export async function readNext(reader: LogReader): Promise<LogEntry[]> {
  if (reader.trouble?.code === 'queue-closed') throw reader.trouble
  return [...(await reader.read())]
}
