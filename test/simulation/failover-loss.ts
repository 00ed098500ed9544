/** Describes the commits that a failover of the home database has lost, in the form that the simulation's rules need for their checks. */
import type { Postgres } from './postgres/server.ts'
import type { LostCommit } from './postgres/standby.ts'
import type { FailoverLoss } from './rules/rule.ts'

/** Extracts the id that the caller chose from the scoped id under which home stores a command. */
const callerId = (scoped: unknown): string => String(scoped).split('/').slice(2).join('/')

export function describeLoss({ table }: Postgres, commits: readonly LostCommit[]): FailoverLoss {
  const idsIn = (rows: Iterable<Readonly<Record<string, unknown>> | null>, idOf: (id: unknown) => string): string[] =>
    [...rows].flatMap((row) => (row === null ? [] : [idOf(row['id'])]))
  const changedIds = (name: string, idOf: (id: unknown) => string): string[] =>
    commits.flatMap(({ changes }) => idsIn(changes.get(name)?.values() ?? [], idOf))
  const ids = new Set([...changedIds('step', String), ...changedIds('headrace_command', callerId)])
  const presentIds = new Set([...idsIn(table('step').values(), String), ...idsIn(table('headrace_command').values(), callerId)])
  return {
    ids,
    survivingIds: new Set([...ids].filter((id) => presentIds.has(id))),
    counters: new Map([...table('counter').values()].map((row) => [String(row['name']), Number(row['n'])])),
    epoch: Number(table('headrace_home').get(1)?.['epoch'] ?? 0),
  }
}
