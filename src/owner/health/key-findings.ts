/** What a doctor is told of blocked keys and dead letters: which error is behind them. */
import type { DeadLetter, Home } from '../../home/contract.ts'
import { type Asked, asked, type Finding, finding, quotedMax, sentence } from '../../link/finding-contract.ts'
import { errorPattern } from '../../std/errors/error-pattern.ts'
import { formatElapsed, pluralize } from '../../std/text/format.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { shellWord } from '../../std/text/shell-quoting.ts'
import type { Blocked, Cause } from '../backlog/blocked-keys.ts'
import { lookMsMax } from './database-probes.ts'

/** Dead letters that are read, the oldest first, and at once: each comes with its input. */
const lettersMax = 500
const pageMax = 50
const pageBytesMax = 1024 ** 2
const pagesMax = 20
/** Keys with a known error that are told apart by it: each costs a pattern, in the thread that applies commands. */
const explainedMax = 2_000
/** Characters of a pattern by which errors are told apart. */
const patternMax = 200
/** Errors that are told, and keys that are named with each. */
const errorsMax = 5
const keysMax = 3
/** A command that is still tried after so many milliseconds needs a person. */
const passingMsMax = 5_000

type Letter = Cause & Pick<DeadLetter, 'key' | 'blocks'>

export interface Letters {
  readonly dead: number
  readonly deadEvents: number
  /** Events that wait to be published. */
  readonly events: number
  /** Not all, where there are many. */
  readonly first: readonly Letter[]
}

export function readLetters(home: Pick<Home, 'counts' | 'deadLetters'>): Promise<Asked<Letters>> {
  const until = performance.now() + lookMsMax / 2
  return asked(async () => {
    const { dead, deadEvents = 0, events } = await home.counts()
    const first: Letter[] = []
    for (let pages = 0; pages < pagesMax && first.length < Math.min(dead, lettersMax); pages++) {
      const limit = Math.min(pageMax, lettersMax - first.length)
      const page = await home.deadLetters({ after: first.at(-1)?.position ?? 0, limit, bytesMax: pageBytesMax })
      for (const { id, key, blocks, command, position, acceptedAt, code, message } of page)
        first.push({ id, key, blocks, command, position, acceptedAt, code, message: message.slice(0, quotedMax) })
      if (page.length === 0 || performance.now() > until) break
      // A file is read in this thread: batches get their turn.
      await new Promise(setImmediate)
    }
    return { dead, deadEvents, events, first }
  }, lookMsMax)
}

export function letterFindings(letters: Asked<Letters>): Finding[] {
  if (!('answer' in letters))
    return [
      finding('dead-letters', 'unknown', `The dead letters could not be read from home. ${letters.why}`, 'Check again when home responds.'),
    ]
  const { dead, deadEvents, first } = letters.answer
  const [most] = groupsOf(first, (letter) => `${letter.code} ${patternOf(letter.key, letter)}`)
  const of = first.length < dead ? ` of the oldest ${first.length}` : ''
  const commonest = most === undefined ? '' : ` ${most.length}${of} with ${inWords(inCommon(most))}`
  const remedy = 'List them: headrace dlq ls. Remove the cause, then redrive or drop them.'
  const events = `${pluralize(deadEvents, 'dead event')}.`
  return [
    dead === 0
      ? finding('dead-letters', 'ok', 'None.')
      : finding('dead-letters', 'error', `${pluralize(dead, 'dead letter')}.${commonest}`, remedy, { count: dead }),
    ...(deadEvents === 0 ? [] : [finding('dead-events', 'error', events, 'See why: headrace dlq ls --events', { count: deadEvents })]),
  ]
}

/** Those that a dead letter blocks come first, and among equals the error with the most keys. */
export function keyFindings(blocked: Iterable<Blocked>, letters: Asked<Letters>): Finding[] {
  const blocking = new Map(('answer' in letters ? letters.answer.first : []).filter(({ blocks }) => blocks).map((each) => [each.key, each]))
  const keys: Blocked[] = []
  const explained = { held: 0, others: 0 }
  let unread = 0
  for (const each of blocked) {
    // Memory knows no dead letter from before this owner, and home knows which ones were dropped since.
    const letter = each.retryAt === null ? blocking.get(each.key) : undefined
    if (letter !== undefined) keys.push({ ...each, cause: letter })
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
    ...groups.slice(0, errorsMax).map(ofKeys),
    ...(count === 0 ? [] : [finding('blocked-keys', 'warn', more, 'GET /admin/blocked-keys lists all blocked keys.', { count })]),
  ]
}

function ofKeys(group: readonly [Blocked, ...Blocked[]]): Finding {
  const [{ key, retryAt, cause }] = group
  const parked = group.reduce((sum, each) => sum + each.parked, 0)
  const keys = group.slice(0, keysMax).map(({ key }) => key)
  const which = `${namedKeys(keys, group.length)}, with ${pluralize(parked, 'command')} waiting,`
  const are = group.length === 1 ? 'is' : 'are'
  const details = {
    keys,
    count: group.length,
    parked,
    ...(cause && { code: cause.code, lastError: cause.message, position: cause.position }),
  }
  const told = (level: 'error' | 'warn', found: string, remedy: string): Finding => finding('blocked-keys', level, found, remedy, details)
  if (retryAt === null)
    return cause === null
      ? told('error', `${which} ${are} blocked by a dead letter that was not read.`, 'See its error: headrace dlq ls')
      : told(
          'error',
          `${which} ${are} blocked by a dead letter of '${cause.command}': ${inWords(cause)}`,
          `Remove the cause, then run with the --url of this node: headrace dlq redrive ${cause.position} (or drop it)${group.length > 1 ? `. For all dead letters with this error: ${redriveAll(key, cause)}` : ''}`,
        )
  if (cause === null)
    return told(
      'warn',
      `${which} ${are} postponed. The commands are waiting for a database, for a node that defines them, or for their turn after a restart or a redrive.`,
      'No action is needed if the delay is transient. Otherwise check that the databases respond and that the newest version of the app is running.',
    )
  const ms = Date.now() - cause.acceptedAt
  return told(
    ms > passingMsMax ? 'error' : 'warn',
    `${which} ${are} blocked by '${cause.command}', which arrived ${formatElapsed(ms)} ago and is being retried: ${inWords(cause)}`,
    'Remove the cause. After its last attempt, the command becomes a dead letter.',
  )
}

/** `count`: how many there are, with those that are not named. */
export function namedKeys(keys: readonly string[], count: number): string {
  const names = keys.map((key) => JSON.stringify(key)).join(', ')
  return `The ${count === 1 ? 'key' : 'keys'} ${names}${count > keys.length ? ` and ${count - keys.length} more` : ''}`
}

/** Without the last word of a message that was cut, so that it is a part of the pattern that `dlq` finds. */
function patternOf(key: string, { id, message }: Cause): string {
  const whole = message.length < quotedMax ? message : message.slice(0, message.lastIndexOf(' ') + 1)
  return errorPattern({ id, key, message: whole }).slice(0, patternMax)
}

/** The first, with the pattern for its message where the messages differ. */
function inCommon([first, ...others]: readonly [Letter, ...Letter[]]): Cause {
  return others.every(({ message }) => message === first.message) ? first : { ...first, message: patternOf(first.key, first) }
}

function redriveAll(key: string, cause: Cause): string {
  // A terminal shows control characters as escapes, which would match nothing.
  const error = /^\P{C}*/u.exec(patternOf(key, cause))?.[0].trim() || cause.code
  return `headrace dlq redrive --all --command ${shellWord(cause.command)} --error ${shellWord(error)}`
}

const inWords = ({ code, message }: Cause): string => `${code}: ${sentence(message)}`

/** The largest group comes first; each keeps the order of its members. */
export function groupsOf<T>(all: readonly T[], nameOf: (each: T) => string): [T, ...T[]][] {
  return [...groupBy(all, nameOf).values()].sort((a, b) => b.length - a.length)
}
