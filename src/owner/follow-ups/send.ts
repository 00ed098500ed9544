/**
 * Validates what a command sends and cancels, and converts its follow-ups to their stored form. A follow-up is checked
 * as if it were due now, so that a mistake fails the sending command instead of a command that runs days later.
 */
import { isDate } from 'node:util/types'
import { cancelCommand, routingValueBytesMax } from '../../app/cancel-command.ts'
import type { Accepted, AnyCommand } from '../../app/command.ts'
import type { FollowUp, RoutedCancel } from '../../app/follow-up.ts'
import { serializeInput } from '../../app/input-json.ts'
import type { Limits } from '../../app/options.ts'
import { byTenant, partitionOfValue, routingPrefixOf, routingValueIn, routingValueOf } from '../../app/routing.ts'
import type { Entry } from '../../home/contract.ts'
import { applyLane, type FollowUpFailure, outgoingLane, rootOf, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import type { Partition } from '../../home/partition-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { describeType } from '../../std/options/arguments.ts'
import { findUnknownName } from '../../std/options/option-names.ts'
import { isStorable } from '../../std/text/storable-text.ts'
import { type ValidatedCommand, validateAs } from '../admission/validate.ts'
import { callerId, derivedIdPrefix } from '../outcome.ts'

const nameBytesMax = 512
/** The maximum number of consecutive follow-ups without a delay. */
const linksMax = 1_000
const delayYearsMax = 100
const delayMsMax = delayYearsMax * 365.25 * 86_400_000
/** The approximate stored size of a follow-up without its input, its caller and its name. */
const overheadBytes = 300
/** A time with a UTC offset. Without the offset, the time would depend on the time zone of the node. */
const isoTimePattern = /^\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d(\.\d+)?)? ?(Z|[+-]\d\d(:?\d\d)?)$/i

/** A follow-up gets its number when its commit is prepared. */
export interface NewFollowUp {
  readonly row: Omit<StoredFollowUp, 'number'>
  /** The result of the validation, which saves a second one if the follow-up is applied straight away. */
  checked: ValidatedCommand | null
}

export interface Sends {
  readonly followUps: readonly NewFollowUp[]
  /** The names to remove in this partition. A cancel for another routing value is among the follow-ups. */
  readonly cancel: readonly string[]
  readonly bytes: number
  /** The validations that asynchronous schemas have not finished yet. Each resolves with its error, or with null. */
  readonly validations: readonly Promise<unknown>[]
}

export interface SendContext {
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly limits: Limits
  readonly partition?: Partition | undefined
  readonly now: number
  /** The conversion ends early once the size exceeds this number of bytes. */
  readonly bytesMax: number
  readonly beforeValidation: (command: AnyCommand) => void
}

export const laneOf = ({ name, perform }: AnyCommand, performed?: string): string =>
  perform === undefined || performed !== undefined ? applyLane : name

/** Returns true if a validation has refused its input. A schema that throws or times out may succeed later, and is no refusal. */
export const isRefusal = (error: unknown): error is HeadraceError => HeadraceError.is(error) && error.status < 500

/** Throws 'follow-up-invalid'. If a schema itself fails, throws the schema's error. */
export function sendsOf(entry: Entry, { send = [], cancel = [], routedCancels = [] }: Accepted<unknown>, context: SendContext): Sends {
  const { commands, limits, now } = context
  const invalid = (problem: string): HeadraceError => new HeadraceError('follow-up-invalid', `Command '${entry.command}' ${problem}`)
  if (!Array.isArray(send)) throw invalid('must send a list: send: [followUp(command, input)].')
  if (!Array.isArray(cancel)) throw invalid("must cancel a list of names: cancel: ['name'].")
  let bytes = 0
  for (const name of cancel) bytes += nameBytesOf(name, 'cancels', invalid)
  const { tenant, caller, traceparent } = entry
  const cause = { command: entry.command, id: callerId(entry.id), position: entry.position, root: rootOf(entry.followUp?.cause) }
  const partitionBy = commands.get(entry.command)?.options.partitionBy
  const idPrefix = send.length + routedCancels.length === 0 ? '' : derivedIdPrefix(entry, partitionBy)
  const callerBytes = Buffer.byteLength(caller)
  const followUps: NewFollowUp[] = []
  const validations: Promise<unknown>[] = []
  const cancelHere = [...cancel]
  const sentNames = new Set(routedCancels.length === 0 ? [] : (send as readonly FollowUp[]).map((each) => each?.name))
  for (const [index, given] of routedCancels.entries()) {
    if (bytes > context.bytesMax) break
    const routingValue = routingValueOfCancel(given, invalid)
    const { name } = given
    bytes += nameBytesOf(name, 'cancels', invalid)
    const lane = outgoingLaneOf(routingValue, context.partition) ?? applyLane
    // A queued cancel would remove the follow-up that this command sends under the same name.
    const isReplaced = lane === applyLane && sentNames.has(name)
    if (context.partition === undefined || isReplaced || hasRoutingValue(entry, partitionBy, routingValue)) {
      cancelHere.push(name)
      continue
    }
    const [id, input] = [`${idPrefix}.${send.length + index}`, JSON.stringify({ name, routingValue })]
    const row = { lane, due: 0, command: cancelCommand.name, tenant, id, caller, input, traceparent, cause, dueAt: now, links: 0 }
    bytes += overheadBytes + Buffer.byteLength(routingValue) + callerBytes
    followUps.push({ row, checked: validateAs(cancelCommand, limits, row) as ValidatedCommand })
  }
  for (const [index, given] of (send as readonly FollowUp[]).entries()) {
    if (bytes > context.bytesMax) break
    if (given?.kind !== 'follow-up' || given.command?.kind !== 'command')
      throw invalid(
        `sends an invalid value at index ${index}. Use followUp(command, input), with a value that command('…', { … }) returned.`,
      )
    const command = commands.get(given.command.name)
    const sends = `sends '${given.command.name}'`
    if (command === undefined) throw invalid(`${sends}, which is not in the app's list of commands.`)
    const { name } = given
    const nameBytes = name === undefined ? 0 : nameBytesOf(name, `${sends} with`, invalid)
    const dueAt = dueAtOf(given, now, (problem) => invalid(`${sends} with ${problem}`))
    const isDelayed = dueAt > now
    // A series that catches up after downtime has times in the past. It is not a cycle, because its times move on.
    const movesOn = given.at !== undefined && dueAt > (entry.followUp?.dueAt ?? dueAt)
    const links = isDelayed || movesOn ? 0 : (entry.followUp?.links ?? 0) + 1
    const failure = links > linksMax ? cycleFailure(command) : undefined
    const refusalOf = (error: unknown): unknown =>
      isRefusal(error) ? invalid(`${sends} at index ${index}, which would be refused: ${error.message}`) : error
    try {
      const input = serializeInput(`command '${command.name}'`, given.input, limits)
      const routingValue = routingValueIn(command.options.partitionBy, { tenant, input })
      if (name !== undefined) checkStaysWithSender(entry, partitionBy, routingValue)
      const outgoing = outgoingLaneOf(routingValue, context.partition)
      const row: NewFollowUp['row'] = {
        lane: outgoing ?? (failure === undefined ? laneOf(command) : applyLane),
        due: isDelayed && outgoing === null ? dueAt : 0,
        name,
        command: command.name,
        tenant,
        id: `${idPrefix}.${index}`,
        caller,
        input,
        traceparent,
        cause,
        dueAt,
        links,
        failure,
      }
      bytes += overheadBytes + Buffer.byteLength(row.input) + callerBytes + nameBytes
      context.beforeValidation(command)
      const checked = validateAs(command, limits, row)
      const followUp: NewFollowUp = { row, checked: checked instanceof Promise ? null : checked }
      const keep = (result: ValidatedCommand): null => {
        followUp.checked = result
        return null
      }
      if (checked instanceof Promise) validations.push(checked.then(keep, refusalOf))
      followUps.push(followUp)
    } catch (error) {
      throw refusalOf(error)
    }
  }
  return { followUps, cancel: cancelHere, bytes, validations }
}

/** The value is checked also without partitions, so that a mistake shows before the app gets them. The key of the cancel begins with it. */
function routingValueOfCancel(cancel: RoutedCancel, invalid: (problem: string) => HeadraceError): string {
  const unknown = findUnknownName(cancel, ['name', 'routingValue'])
  if (unknown !== undefined)
    throw invalid(`cancels an object with the field ${JSON.stringify(unknown.slice(0, 80))}. Use a name, or { name, routingValue }.`)
  const given = cancel.routingValue
  const isNonFinite = typeof given === 'number' && !Number.isFinite(given)
  const value = isNonFinite ? null : routingValueOf('routingValue', '', cancel)
  if (value !== null && Buffer.byteLength(value) <= routingValueBytesMax && isStorable(value)) return value
  const found = typeof given === 'string' ? `a string of ${Buffer.byteLength(given)} bytes` : isNonFinite ? given : describeType(given)
  throw invalid(
    `cancels with a routingValue that is ${found}. It must be a finite number, a boolean, or a string of 1 to ${routingValueBytesMax} bytes without a zero character or an unpaired surrogate.`,
  )
}

/** Returns the lane for a follow-up that belongs to another partition, and otherwise null. */
export function outgoingLaneOf(routingValue: string | null, partition: Partition | undefined): string | null {
  if (routingValue === null || partition === undefined) return null
  const target = partitionOfValue(routingValue, partition.count)
  return target === partition.index ? null : outgoingLane(target)
}

/** Compares routing values instead of partitions, so that what a command does is independent of the number of partitions. */
const hasRoutingValue = ({ tenant, key }: Entry, partitionBy: string | undefined, routingValue: string): boolean =>
  partitionBy === undefined || routingPrefixOf(routingValue) === routingPrefixOf(partitionBy === byTenant ? tenant : key)

/** A cancel is strict only within one partition. */
function checkStaysWithSender(sender: Entry, partitionBy: string | undefined, routingValue: string | null): void {
  if (routingValue === null || hasRoutingValue(sender, partitionBy, routingValue)) return
  throw new HeadraceError(
    'input-invalid',
    'A named follow-up must have the routing value of its sender. Remove the name, or send an unnamed follow-up that sends the named one.',
  )
}

const cycleFailure = ({ name }: AnyCommand): FollowUpFailure => ({
  code: 'follow-up-cycle',
  message: `Command '${name}' was sent after ${linksMax} consecutive follow-ups without a delay. End the cycle, or give one of its follow-ups an afterMs.`,
})

export const isFollowUpName = (name: unknown): name is string =>
  typeof name === 'string' && name !== '' && Buffer.byteLength(name) <= nameBytesMax && isStorable(name)

function nameBytesOf(name: unknown, action: string, invalid: (problem: string) => HeadraceError): number {
  if (isFollowUpName(name)) return Buffer.byteLength(name)
  const found = typeof name === 'string' ? `a name of ${Buffer.byteLength(name)} bytes` : `a name of type ${typeof name}`
  throw invalid(`${action} ${found}. A name is a string of 1 to ${nameBytesMax} bytes, without a zero character or an unpaired surrogate.`)
}

function dueAtOf({ afterMs, at }: FollowUp, now: number, invalid: (problem: string) => HeadraceError): number {
  if (afterMs !== undefined && at !== undefined) throw invalid('both afterMs and at. Use one of them.')
  if (afterMs !== undefined && (typeof afterMs !== 'number' || Number.isNaN(afterMs)))
    throw invalid(`an afterMs of ${typeof afterMs === 'number' ? 'NaN' : `type ${typeof afterMs}`}. It must be a number of milliseconds.`)
  const dueAt = at === undefined ? now + Math.max(0, afterMs ?? 0) : timeOf(at)
  if (Number.isNaN(dueAt))
    throw invalid(
      "an at that is not a time. Use a Date, milliseconds since 1970, or a string with an offset, such as '2030-05-01T20:00+02:00'.",
    )
  // These numbers are days in early 1970 as milliseconds, and the years 2001 to 2286 as seconds.
  if (typeof at === 'number' && at >= 1e9 && at < 1e10 && now >= 1e11)
    throw invalid(`at: ${at}, which looks like seconds since 1970. It must be milliseconds.`)
  if (dueAt - now > delayMsMax) throw invalid(`a time that is more than ${delayYearsMax} years away.`)
  return Math.max(0, Math.ceil(dueAt))
}

function timeOf(at: unknown): number {
  if (isDate(at)) return at.getTime()
  if (typeof at === 'string') return isoTimePattern.test(at) ? Date.parse(at.replace('T', ' ')) : Number.NaN
  return typeof at === 'number' ? at : Number.NaN
}
