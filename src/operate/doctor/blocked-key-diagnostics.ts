/** Builds the findings of `headrace doctor` about blocked keys and dead letters, grouped by the error that caused them. */
import type { DeadLetter, Home } from '../../home/contract.ts'
import { type ProbeResult, runProbe, type Finding, finding, quotedCharactersMax, asSentence } from '../../link/doctor-report-contract.ts'
import { errorPattern } from '../../std/errors/error-pattern.ts'
import { formatElapsed, pluralize } from '../../std/text/format.ts'
import { shellWord } from '../../std/text/shell-quoting.ts'
import type { BlockedKeyInfo, BlockCause } from '../../owner/backlog/blocked-keys.ts'
import { probeMsMax } from './database-probes.ts'

/** Reading is limited, because each dead letter includes its input. The oldest are read first. */
const deadLettersReadMax = 500
const pageMax = 50
const pageBytesMax = 1024 ** 2
const pagesMax = 20
/** Only this many keys are grouped, because each needs an error pattern, computed on the thread that applies commands. */
const explainedMax = 2_000
/** The number of characters of an error pattern that are compared when errors are grouped. */
const patternMax = 200
const errorsMax = 5
const keysMax = 3
/** A command that is still being retried after this time needs an operator's attention. */
const transientMsMax = 5_000

type DeadLetterInfo = BlockCause & Pick<DeadLetter, 'key' | 'blocks'>

export interface DeadLetterSummary {
  readonly dead: number
  readonly deadEvents: number
  readonly events: number
  /** Incomplete if there are many. */
  readonly oldest: readonly DeadLetterInfo[]
}

export function readDeadLetters(home: Pick<Home, 'counts' | 'deadLetters'>): Promise<ProbeResult<DeadLetterSummary>> {
  const until = performance.now() + probeMsMax / 2
  return runProbe(async () => {
    const { dead, deadEvents, events } = await home.counts()
    const oldest: DeadLetterInfo[] = []
    for (let pages = 0; pages < pagesMax && oldest.length < Math.min(dead, deadLettersReadMax); pages++) {
      const limit = Math.min(pageMax, deadLettersReadMax - oldest.length)
      const page = await home.deadLetters({ after: oldest.at(-1)?.position ?? 0, limit, bytesMax: pageBytesMax })
      for (const { id, key, blocks, command, position, acceptedAt, code, message } of page)
        oldest.push({ id, key, blocks, command, position, acceptedAt, code, message: message.slice(0, quotedCharactersMax) })
      if (page.length === 0 || performance.now() > until) break
      // A SQLite file is read on this thread, so yield to the event loop to let batches run.
      await new Promise(setImmediate)
    }
    return { dead, deadEvents, events, oldest }
  }, probeMsMax)
}

export function deadLetterFindings(deadLetters: ProbeResult<DeadLetterSummary>): Finding[] {
  if (!('answer' in deadLetters))
    return [
      finding(
        'dead-letters',
        'unknown',
        `The dead letters could not be read from home. ${deadLetters.reason}`,
        'Check again when home responds.',
      ),
    ]
  const { dead, deadEvents, oldest } = deadLetters.answer
  const [largestGroup] = groupsOf(oldest, (deadLetter) => `${deadLetter.code} ${patternOf(deadLetter.key, deadLetter)}`)
  const sampleText = oldest.length < dead ? ` of the oldest ${oldest.length}` : ''
  const groupCount = largestGroup?.length === dead ? '' : `. ${largestGroup?.length}${sampleText}`
  const commonest = largestGroup === undefined ? '.' : `${groupCount} with ${describeCommonCause(largestGroup)}`
  const remedy = 'List them: headrace dlq ls. Remove the cause, then redrive or drop them.'
  const events = `${pluralize(deadEvents, 'dead event')}.`
  return [
    dead === 0
      ? finding('dead-letters', 'ok', 'None.')
      : finding('dead-letters', 'error', `${pluralize(dead, 'dead letter')}${commonest}`, remedy, { count: dead }),
    ...(deadEvents === 0 ? [] : [finding('dead-events', 'error', events, 'See why: headrace dlq ls --events', { count: deadEvents })]),
  ]
}

/** One finding for each error. Keys that a dead letter blocks come first, and within each kind the error with the most keys. */
export function keyFindings(blocked: Iterable<BlockedKeyInfo>, deadLetters: ProbeResult<DeadLetterSummary>): Finding[] {
  const blocking = new Map(
    ('answer' in deadLetters ? deadLetters.answer.oldest : []).filter(({ blocks }) => blocks).map((each) => [each.key, each]),
  )
  const keys: BlockedKeyInfo[] = []
  const explained = { held: 0, others: 0 }
  let unread = 0
  for (const each of blocked) {
    // Prefer the dead letter from home. The owner's memory has no dead letters from before this owner started, and only
    // home shows which dead letters have since been dropped.
    const deadLetter = each.retryAt === null ? blocking.get(each.key) : undefined
    if (deadLetter !== undefined) keys.push({ ...each, cause: deadLetter })
    else if (each.cause === null || explained[each.retryAt === null ? 'held' : 'others']++ < explainedMax) keys.push(each)
    else unread += 1
  }
  const groups = groupsOf(keys, ({ key, retryAt, cause }) =>
    cause === null ? String(retryAt === null) : `${retryAt === null} ${cause.command} ${cause.code} ${patternOf(key, cause)}`,
  )
  groups.sort(([a], [b]) => Number(b.retryAt === null) - Number(a.retryAt === null))
  const count = groups.slice(errorsMax).reduce((sum, { length }) => sum + length, unread)
  const more = `${pluralize(count, 'more key')}, with ${unread === 0 ? 'other errors' : 'errors that were not compared'}.`
  return [
    ...groups.slice(0, errorsMax).map(blockedKeysFinding),
    ...(count === 0 ? [] : [finding('blocked-keys', 'warn', more, 'GET /admin/blocked-keys lists all blocked keys.', { count })]),
  ]
}

function blockedKeysFinding(group: readonly [BlockedKeyInfo, ...BlockedKeyInfo[]]): Finding {
  const [{ key, retryAt, cause }] = group
  const parked = group.reduce((sum, each) => sum + each.parked, 0)
  const keys = group.slice(0, keysMax).map(({ key }) => key)
  const subject = `${formatKeys(keys, group.length)}, with ${pluralize(parked, 'command')} waiting,`
  const are = group.length === 1 ? 'is' : 'are'
  const details = {
    keys,
    count: group.length,
    parked,
    retrying: retryAt !== null,
    ...(cause && { code: cause.code, lastError: cause.message, position: cause.position }),
  }
  const keysFinding = (level: 'error' | 'warn', found: string, remedy: string): Finding =>
    finding('blocked-keys', level, found, remedy, details)
  if (retryAt === null)
    return cause === null
      ? keysFinding('error', `${subject} ${are} blocked by a dead letter that was not read.`, 'See its error: headrace dlq ls')
      : keysFinding(
          'error',
          `${subject} ${are} blocked by a dead letter of '${cause.command}': ${describeCause(cause)}`,
          `Remove the cause, then run with the --url of this node: headrace dlq redrive ${cause.position} (or drop it)${group.length > 1 ? `. For all dead letters with this error: ${redriveAllCommand(key, cause)}` : ''}`,
        )
  if (cause === null)
    return keysFinding(
      'warn',
      `${subject} ${are} postponed. The commands are waiting for a database, for a node that defines them, or for their turn after a restart or a redrive.`,
      'No action is needed if the delay is transient. Otherwise check that the databases respond and that the newest version of the app is running.',
    )
  const ms = Date.now() - cause.acceptedAt
  return keysFinding(
    ms > transientMsMax ? 'error' : 'warn',
    `${subject} ${are} blocked by '${cause.command}', which arrived ${formatElapsed(ms)} ago and is being retried: ${describeCause(cause)}`,
    'Remove the cause. After its last attempt, the command becomes a dead letter.',
  )
}

/** `count` is the total number of keys, including the keys that are not listed in `keys`. */
export function formatKeys(keys: readonly string[], count: number): string {
  const names = keys.map((key) => JSON.stringify(key)).join(', ')
  return `The ${count === 1 ? 'key' : 'keys'} ${names}${count > keys.length ? ` and ${count - keys.length} more` : ''}`
}

/** Omits the last word of a truncated message, so that the result is a substring of the pattern that `headrace dlq` matches. */
function patternOf(key: string, { id, message }: BlockCause): string {
  const wholeWords = message.length < quotedCharactersMax ? message : message.slice(0, message.lastIndexOf(' ') + 1)
  return errorPattern({ id, key, message: wholeWords }).slice(0, patternMax)
}

/** Quotes the first of several dead letters with similar errors. */
function describeCommonCause([first, ...others]: readonly [DeadLetterInfo, ...DeadLetterInfo[]]): string {
  return `${others.every(({ message }) => message === first.message) ? '' : 'errors like '}${describeCause(first)}`
}

function redriveAllCommand(key: string, cause: BlockCause): string {
  // Cut at the first control character. The terminal would show it escaped, so the printed command would match no dead letter.
  const error = /^\P{C}*/u.exec(patternOf(key, cause))?.[0].trim() || cause.code
  return `headrace dlq redrive --all --command ${shellWord(cause.command)} --error ${shellWord(error)}`
}

const describeCause = ({ code, message }: BlockCause): string => `${code}: ${asSentence(message)}`

/** The largest group is first. Each group preserves the order of its items. */
export function groupsOf<T>(all: readonly T[], nameOf: (each: T) => string): [T, ...T[]][] {
  return [...Map.groupBy(all, nameOf).values()].sort((a, b) => b.length - a.length)
}
