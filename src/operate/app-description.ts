/** Describes an app to its edges, with the notes that a node prints when it starts. */
import { publicNamesOf } from '../app/command.ts'
import type { Definition } from '../app/definition.ts'
import { identityRule } from '../app/identify-caller.ts'
import { publicQueryNamesOf } from '../app/query-access.ts'
import type { AppDescription } from '../link/contract.ts'
import { listSchedules } from '../owner/follow-ups/app-schedules.ts'
import { checkStandbyRate } from './capacity/sustainable-rate.ts'
import { describeConnections } from './doctor/connection-limits.ts'

export function describeApp(
  definition: Definition,
  dataDir: string,
  recovered: AppDescription['recovered'] = { waiting: 0, redone: 0 },
  rateCheck = checkStandbyRate(definition.options),
): AppDescription {
  const { dataDir: _data, nodeName: _node, linkHost: _host, ...limits } = definition.options
  return {
    name: definition.name,
    commands: publicNamesOf(definition.commands),
    queries: publicQueryNamesOf(definition.queries),
    identity: identityRule(definition),
    limits,
    dataDir,
    recovered,
    connections: describeConnections(definition, definition.partition?.count ?? null),
    ...(definition.schedules?.size ? { schedules: listSchedules(definition, Date.now()) } : {}),
    ...(rateCheck.level !== 'ok' && { room: rateCheck.found }),
  }
}
