/** The decision log in a SQLite file, for a process that holds the file's lock but does not run the app. */
import type { DecisionLog } from '../../databases/participant-contract.ts'
import { DecisionTable } from '../../databases/sqlite/system-tables/decision-table.ts'
import type { AppFile } from './app-file.ts'

/** Writes need the file to be open for writing. They are synchronous, so that the concurrent calls of recovery cannot interleave. */
export function decisionLogOf(name: string, file: AppFile, tableName?: string): DecisionLog {
  const table = new DecisionTable(file, tableName)
  return {
    name,
    decision: async (gid) => table.find(gid),
    decisions: async (prefix, limit) => table.list(prefix, limit),
    decideAbort: async (gid, participants) =>
      file.writeSync(() => {
        const found = table.find(gid)
        const decision = found ?? { gid, verdict: 'abort', participants, decidedAt: Date.now() }
        if (found === null) table.insert(decision)
        return decision
      }),
    forget: async (gids) => file.writeSync(() => table.forget(gids)),
  }
}
