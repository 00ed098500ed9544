/**
 * Handles an app's `sql` templates on MySQL and MariaDB. It decides which statements are allowed and which are
 * read-only, and builds the text that is sent to the server. Values are inlined as literals, so they may appear only
 * where a literal is valid. A value inside quotes or a comment is refused, because the value could close the quotes or
 * the comment.
 */
import type { SqlParameter } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { callsUnknownFunction, functionCallPattern, isPlainRead } from '../../../std/text/sql-text.ts'
import { type ListExpansionOptions, expandLists } from '../../sql/list-parameters.ts'
import { refuseSystemTables, statementRefusedError } from '../../sql/validate-sql-input.ts'
import { hexLiteral, literal, type Quote } from './values.ts'

const refusedStatement =
  /^(begin|start|commit|end|rollback|savepoint|release|xa|lock|unlock|set|use|prepare|execute|deallocate|create|alter|drop|truncate|rename|analyze|optimize|repair|check|flush|reset|purge|grant|revoke|kill|shutdown|install|uninstall|load|handler|change|stop|backup|delimiter)\b/i

export interface Statement {
  readonly text: string
  /** The statement with question marks in place of the values, for error messages. */
  readonly shape: string
  /** The statement without comments and the contents of strings. */
  readonly words: string
  /** True if the statement only reads: it takes no locks that block other sessions, and calls no function that might write. */
  readonly isPlainRead: boolean
  /** True for a plain read or a locking read, which is safe to run twice. */
  isRepeatable(): boolean
  /** The table that the statement changes, as far as its first words show. Null if no table is recognised. */
  readonly changedTable: string | null
}

const lockingClause = /\b(?:for\s+(?:update|share)|lock\s+in\s+share\s+mode)(?:\s+nowait)?[\s;]*$/i
/** Matches a character set introducer such as `_binary`. A literal can have only one. */
const introducer = /\b_\w+\s*$/

const columnIn = /(?:\b(?:where|on|and|or)\s|\()\s*[\w$.`]+\s+in\s*\(\s*$/i
const endOfCondition = /^\s*\)\s*(?:$|[);]|(?:and|or|group|order|limit|for|lock|returning)\b)/i

/**
 * If an empty IN list is written as an empty subquery, MariaDB may read and lock every row. `id in (null) and (false)`
 * reads no rows, but is valid only where an AND may follow.
 */
const listExpansion: ListExpansionOptions = {
  empty: (before, after) =>
    columnIn.test(before) && endOfCondition.test(after) ? 'null) and (false' : 'select null from dual where false',
}

/** Validates a template and builds its text. `sqlMode` is the SQL mode that the session had before Headrace overrode it. */
export function statementOf(
  templateParts: readonly string[],
  parameters: readonly SqlParameter[],
  database: string,
  quote: Quote,
  sqlMode: ReadonlySet<string>,
): Statement {
  const shape = templateParts.join('?')
  const { parts: expandedParts, values } = expandLists({ parts: templateParts, values: parameters }, listExpansion)
  const { words, parts } = scan(expandedParts, database, sqlMode)
  const first = /^[\s;(]*([a-z]+)/i.exec(words)?.[1] ?? ''
  if (refusedStatement.test(first)) throw statementRefusedError(first, database)
  if (first === '') throw new HeadraceError('sql-failed', `The statement for '${database}' is empty.`)
  refuseSystemTables(words, database)
  let text = parts[0] ?? ''
  for (const [index, value] of values.entries()) {
    const isIntroduced = value instanceof Uint8Array && introducer.test(parts[index] ?? '')
    const written = isIntroduced ? hexLiteral(value) : literal(value, `parameter ${index + 1}`, quote)
    // Surround the literal with spaces, so that it cannot merge with an adjacent quote, or form a `--` comment with a preceding minus.
    text += ` ${written} ${parts[index + 1] ?? ''}`
  }
  return {
    text,
    shape,
    words,
    isPlainRead: onlyReads(words),
    isRepeatable: () => onlyReads(words.replace(lockingClause, '')),
    changedTable: changedTable(words),
  }
}

/**
 * The returned `parts` are the text rewritten for a session in which a backslash is an escape character. Throws if a
 * value is inside quotes or a comment, if there is a second statement, or if there is an executable comment.
 */
function scan(parts: readonly string[], database: string, sqlMode: ReadonlySet<string>): { words: string; parts: string[] } {
  const nameQuotes = sqlMode.has('ANSI_QUOTES') ? '`"' : '`'
  const escapes = !sqlMode.has('NO_BACKSLASH_ESCAPES')
  const rewrittenParts: string[] = []
  let words = ''
  let ended = false
  for (const [index, part] of parts.entries()) {
    let at = 0
    let text = ''
    while (at < part.length) {
      const rest = part.slice(at)
      const isName = nameQuotes.includes(rest[0] as string)
      const skipped = quotedOrComment(rest, escapes && !isName)
      if (skipped === null) {
        const char = part[at] as string
        if (ended && !/[\s;]/.test(char))
          throw new HeadraceError('statement-refused', `Pass one statement at a time to sql on '${database}'.`)
        if (char === ';') ended = words.trim() !== ''
        words += char
        text += char
        at += 1
        continue
      }
      if (/^\/\*M?!/.test(rest))
        throw new HeadraceError(
          'statement-refused',
          `A comment that the server runs (/*! … */) is not allowed on '${database}'. Write its content without the comment.`,
        )
      const comment = /^(--|#|\/\*)/.test(rest)
      if (ended && !comment) throw new HeadraceError('statement-refused', `Pass one statement at a time to sql on '${database}'.`)
      const open = skipped.open && !(index === parts.length - 1 && /^(--|#)/.test(rest))
      if (open)
        throw new HeadraceError(
          'statement-refused',
          index < parts.length - 1
            ? `A value is inside quotes or a comment in a statement for '${database}'. Leave the quotes out, because values do not need quotes.`
            : `A quote or a comment is not closed in a statement for '${database}'.`,
        )
      const piece = rest.slice(0, skipped.length)
      if (comment) words += ' '
      // The name of a user variable may be in any kind of quotes.
      else if (part[at - 1] === '@') words += piece
      else words += isName ? `\`${piece.slice(1, -1)}\`` : "''"
      text += escapes || isName || comment ? piece : piece.replaceAll('\\', '\\\\')
      at += skipped.length
    }
    rewrittenParts.push(text)
    if (index < parts.length - 1) {
      if (ended) throw new HeadraceError('statement-refused', `Pass one statement at a time to sql on '${database}'.`)
      words += ' ? '
    }
  }
  return { words, parts: rewrittenParts }
}

/** Returns the length of the quoted string, quoted name or comment that starts `text`, and whether it is unterminated. */
function quotedOrComment(text: string, escapes: boolean): { readonly length: number; readonly open: boolean } | null {
  const quote = text[0]
  if (quote === "'" || quote === '"' || quote === '`') {
    for (let at = 1; at < text.length; at++) {
      if (text[at] === '\\' && escapes) at += 1
      else if (text[at] === quote) {
        if (text[at + 1] !== quote) return { length: at + 1, open: false }
        at += 1
      }
    }
    return { length: text.length, open: true }
  }
  if (text.startsWith('/*')) {
    const end = text.indexOf('*/', 2)
    return end < 0 ? { length: text.length, open: true } : { length: end + 2, open: false }
  }
  if (quote === '#' || /^--(\s|$)/.test(text)) {
    const end = text.indexOf('\n')
    return end < 0 ? { length: text.length, open: true } : { length: end + 1, open: false }
  }
  return null
}

/** These keywords and built-in functions never write. Any other name before a parenthesis may be a function that does. */
const builtInCalls = functionCallPattern(
  `some case join limit offset except intersect partition like regexp between is interval if ifnull ceiling mod truncate sign sqrt power pow
  concat_ws trim ltrim rtrim left right char_length substr replace lpad rpad instr locate reverse repeat hex unhex md5 sha1 sha2
  convert binary char date time year month day hour minute second curdate current_timestamp utc_timestamp unix_timestamp from_unixtime
  date_format date_add date_sub datediff timestampdiff json_extract json_value json_object json_array json_arrayagg json_objectagg
  group_concat dense_rank lag lead bit_and bit_or bit_xor std variance stddev decimal signed unsigned double float int bigint varchar
  version database schema connection_id`,
)

/** Extends the shared `isPlainRead` with the syntax of MySQL and MariaDB. */
function onlyReads(words: string): boolean {
  if (/\block\s+in\b|:=/i.test(words)) return false
  return isPlainRead([
    words.replace(/^[\s(]*(show|explain|describe|desc)?\b/i, (_, word) => (word ? 'select' : '')).replace(builtInCalls, ',('),
  ])
}

/** What else precedes a parenthesis in ordinary writes. */
const builtInWriteCalls = functionCallPattern('value index uuid last_insert_id row_count found_rows json_set')
const columnList = /\binto\s+(?:`[^`]+`|[\w$\u0080-\uffff]+)\s*\(/i

/** Returns true if the statement may call a procedure or a function that is not built in. */
export const mayCallRoutine = (words: string): boolean =>
  /^\W*call\b/i.test(words) ||
  callsUnknownFunction(words.replace(columnList, ',(').replace(builtInCalls, ',(').replace(builtInWriteCalls, ',('))

const writeTargetPattern =
  /^[\s(;]*(?:(?:insert|replace)\s+(?:(?:low_priority|delayed|high_priority|ignore|into)\s+)*|update\s+(?:(?:low_priority|ignore)\s+)*|delete\s+(?:(?:low_priority|quick|ignore)\s+)*from\s+)(`[^`]+`|[\w$\u0080-\uffff]+)(?:\s*\.\s*(`[^`]+`|[\w$\u0080-\uffff]+))?/i

function changedTable(words: string): string | null {
  const [, first, second] = writeTargetPattern.exec(words) ?? []
  return first === undefined ? null : (second === undefined ? first : `${first}.${second}`).replaceAll('`', '')
}
