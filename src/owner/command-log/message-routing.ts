/**
 * Selects the partition of the app that handles a log message. Each partition decides this alone, at its own time, and
 * perhaps with another version of the app. No message may be skipped by all partitions, so the decision uses only the
 * message and the command's `partitionBy`, which never changes. It uses no schema and no limit.
 */
import type { Definition } from '../../app/definition.ts'
import { byTenant, routingValueIn } from '../../app/routing.ts'
import type { LogMessage } from '../../components/log/contract.ts'
import { utf8Of } from '../../std/json/encoding.ts'

/** Matches control characters other than whitespace, and the replacement for bytes that are not UTF-8. */
const binaryCharacter = /[^\t\n\r -\ufffc]/

/**
 * Returns the value that selects the message's partition. For an invalid message without a routing value, that is the
 * message's id. Returns null if the message is invalid here, but another version of the app could route it: that
 * version may define the command, assign a command to the topic, or decode the body. Every partition that gets null
 * must store a dead event.
 */
export function routingValueOfMessage({ id, headers, body, undecodable }: LogMessage, commands: Definition['commands']): string | null {
  const { type = '', tenant = 'default' } = headers
  const partitionBy = commands.get(type)?.options.partitionBy
  if (partitionBy === byTenant) return tenant
  if (partitionBy === undefined || undecodable !== undefined) return null
  const input = body === null ? '' : utf8Of(body).toString()
  return routingValueIn(partitionBy, { tenant, input }) ?? (binaryCharacter.test(input) ? null : id)
}
