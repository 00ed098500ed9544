/**
 * Finds the first syntax error in a text that `JSON.parse` has rejected (RFC 8259), and describes it with the same
 * message on every version of Node.js.
 *
 * - The scanner makes one pass without recursion, and builds no value.
 * - The messages quote only punctuation and well-known keywords. The text may contain secrets, and the messages are
 *   written to logs and dead letters.
 *
 * At each position, the scanner expects one of four things:
 *
 *   value  after the start, `[`, `:` and a comma in an array
 *   key    after `{` and a comma in an object
 *   colon  after a key
 *   end    after a value: a comma, the closing bracket, or the end of the text
 */

export interface JsonSyntaxError {
  /**
   * 'unfinished' means that more text could make the input valid JSON. 'several' means that a complete value is
   * followed by another value.
   */
  readonly kind: 'unfinished' | 'several' | 'wrong'
  readonly at: number
  /** A description of the error, without an initial capital letter or a final period. */
  readonly what: string
  /** Advice on how to fix the error, in one or two sentences. */
  readonly remedy: string
}

type Expected = 'value' | 'key' | 'colon' | 'end'

const syntaxError = (at: number, what: string, remedy: string): JsonSyntaxError => ({ kind: 'wrong', at, what, remedy })

/** Returns null if the text is valid JSON. */
export function findJsonSyntaxError(text: string): JsonSyntaxError | null {
  const closers: string[] = []
  let expected: Expected = 'value'
  /** The index in the text at which the previous JSON token began. */
  let last = -1
  for (let at = skipWhitespace(text, 0); ;) {
    const character = text[at]
    const closer = closers.at(-1)
    if (character === undefined) return expected === 'end' && closer === undefined ? null : unfinishedError(text, last, closer)
    let next: number | JsonSyntaxError = at + 1
    if (character === closer && (expected === 'end' || text[last] === '[' || text[last] === '{')) {
      closers.pop()
      expected = 'end'
    } else if (expected === 'end') {
      if (character !== ',' || closer === undefined) return errorAfterValue(text, at, closer)
      expected = closer === '}' ? 'key' : 'value'
    } else if (expected === 'colon') {
      if (character !== ':')
        return foreignSyntaxError(text, at) ?? syntaxError(at, 'a colon is missing after the key', 'Write "key": value.')
      expected = 'value'
    } else if (character === closer && text[last] === ',') {
      return syntaxError(last, `a trailing comma comes before ${closer}`, 'Remove the comma.')
    } else if (character === '"') {
      next = endOfString(text, at)
      expected = expected === 'key' ? 'colon' : 'end'
    } else if (expected === 'key') {
      return foreignSyntaxError(text, at) ?? invalidKeyError(text, at)
    } else if (character === '{' || character === '[') {
      closers.push(character === '{' ? '}' : ']')
      expected = character === '{' ? 'key' : 'value'
    } else {
      next = endOfWord(text, at)
      expected = 'end'
    }
    if (typeof next !== 'number') return next
    last = at
    at = skipWhitespace(text, next)
  }
}

/** Returns the index after the match of a sticky pattern, or `at` if the pattern does not match. */
function skip(pattern: RegExp, text: string, at: number): number {
  pattern.lastIndex = at
  return pattern.test(text) ? pattern.lastIndex : at
}

const whitespace = /[ \t\r\n]+/y
const skipWhitespace = (text: string, at: number): number => skip(whitespace, text, at)

function unfinishedError(text: string, last: number, closer: string | undefined): JsonSyntaxError {
  if (last < 0) return { kind: 'unfinished', at: 0, what: 'the text is empty', remedy: 'Write one JSON value.' }
  return {
    kind: 'unfinished',
    at: text.trimEnd().length,
    what: `the text ends inside an ${closer === '}' ? 'object' : 'array'}`,
    remedy: `Check whether the text was cut off, or lacks a closing ${closer}.`,
  }
}

const valueStart = /["{[\d-]|true|false|null/y

function errorAfterValue(text: string, at: number, closer: string | undefined): JsonSyntaxError {
  const character = text[at]
  // If several files were concatenated, each of them may begin with a byte order mark.
  const from = character === '\ufeff' ? at + 1 : at
  const isValue = skip(valueStart, text, from) > from
  if (closer === undefined && isValue) return { kind: 'several', at, what: 'a second value begins', remedy: 'Keep one value.' }
  const known = foreignSyntaxError(text, at)
  if (known !== null) return known
  if (closer === undefined) {
    if (character === ',') return syntaxError(at, 'a comma follows the value', 'Remove the comma.')
    if (character === '}' || character === ']') return syntaxError(at, `this ${character} closes nothing`, 'Remove it.')
    return syntaxError(at, 'more text follows the value', 'Remove that text.')
  }
  if (character === '}' || character === ']')
    return syntaxError(at, `${character} appears where ${closer} is expected`, 'Match the brackets.')
  if (text[at - 1] === '"')
    return syntaxError(at, `a comma or ${closer} is missing after a string`, 'Add it, or write a quotation mark inside a string as \\".')
  return syntaxError(at, `a comma or ${closer} is missing`, 'Add it.')
}

function invalidKeyError(text: string, at: number): JsonSyntaxError {
  if (text[at] === ',') return syntaxError(at, 'a comma appears where a key is expected', 'Remove the comma.')
  if (skip(word, text, at) > at)
    return syntaxError(at, 'a key has no double quotes', 'Write "key": value. If a shell removed the quotes, pass the text in a file.')
  return syntaxError(at, 'a key is missing', 'Write "key": value.')
}

/** Recognizes syntax from other languages or from word processors, such as comments and typographic quotes. */
function foreignSyntaxError(text: string, at: number): JsonSyntaxError | null {
  const next = text.slice(at, at + 3)
  if (/^(?:```|~~~)/.test(next)) return syntaxError(at, 'a Markdown fence surrounds the text', 'Remove the fence lines.')
  if (/^(?:\/[/*]|#)/.test(next)) return syntaxError(at, 'a comment begins', 'Remove it: JSON has no comments.')
  if (/^['`]/.test(next)) return syntaxError(at, `${next[0] === "'" ? 'a single quote' : 'a backtick'} is used`, 'Use double quotes (").')
  if (/^[\u2018-\u201f«»\uff02]/.test(next)) return syntaxError(at, 'a typographic quote is used', 'Use straight double quotes (").')
  if (next.startsWith('\\"')) return syntaxError(at, 'a quotation mark is escaped outside a string', 'Remove the backslash.')
  if (next.startsWith('\0')) return syntaxError(at, 'there is a zero byte, as in UTF-32, or UTF-16 without a byte order mark', 'Use UTF-8.')
  if (/^[\p{Cc}\p{Cf}\p{Z}]/u.test(next))
    return syntaxError(at, `the invisible character ${codePointName(text, at)} is outside a string`, 'Remove it, or use a plain space.')
  return null
}

const codePointName = (text: string, at: number): string => `U+${(text.codePointAt(at) ?? 0).toString(16).toUpperCase().padStart(4, '0')}`

const escapeSequence = /\\(?:["\\/bfnrt]|u[\da-fA-F]{4})/y
const truncatedEscape = /\\(?:u[\da-fA-F]{0,3})?$/y

function endOfString(text: string, start: number): number | JsonSyntaxError {
  for (let at = start + 1; at < text.length;) {
    const code = text.charCodeAt(at)
    if (code === 0x22) return at + 1
    if (code === 0x0a || code === 0x0d)
      return syntaxError(at, 'a line ends inside a string', 'Close the string with ", or write the line break as \\n.')
    if (code < 0x20)
      return syntaxError(
        at,
        `the control character ${codePointName(text, at)} is inside a string`,
        `Write it as \\u${codePointName(text, at).slice(2)}.`,
      )
    if (code !== 0x5c) {
      at += 1
      continue
    }
    const end = Math.max(skip(escapeSequence, text, at), skip(truncatedEscape, text, at))
    if (end === at)
      return syntaxError(at, 'a backslash does not start a valid JSON escape', 'Write a backslash as \\\\, and a character as \\uXXXX.')
    at = end
  }
  return {
    kind: 'unfinished',
    at: start,
    what: 'the text ends inside the string that begins here',
    remedy: 'Check whether the text was cut off, or lacks a closing ".',
  }
}

/** Matches a number, a keyword, or any other unquoted word in the position of a value. */
const word = /[\w$.+\-\u00c0-\u1fff\u3040-\ud7ff]+/y
const number = /^-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?$/
const keywords = ['true', 'false', 'null']

function endOfWord(text: string, at: number): number | JsonSyntaxError {
  const end = skip(word, text, at)
  const found = text.slice(at, end)
  if (keywords.includes(found) || number.test(found)) return end
  if (found === '') return foreignSyntaxError(text, at) ?? invalidValueError(text, at)
  if (end === text.length && (number.test(`${found}0`) || keywords.some((keyword) => keyword.startsWith(found))))
    return { kind: 'unfinished', at, what: 'the text ends inside a value', remedy: 'Check whether the text was cut off.' }
  if (/^[+-]?(?:nan|inf|infinity)$/i.test(found))
    return syntaxError(at, `${found} is not a JSON number`, 'Write a number, a string or null.')
  if (/^(?:undefined|none|nil|null)$/i.test(found)) return syntaxError(at, `${found} is not a JSON value`, 'Write null.')
  if (/^(?:true|false)$/i.test(found)) return syntaxError(at, `${found} is not a JSON value`, `Write ${found.toLowerCase()}.`)
  if (/^[\d.+-]/.test(found))
    return syntaxError(at, 'a number is malformed', 'Write it like 7, -0.5 or 1e9, without leading zeros, or in double quotes as a string.')
  return syntaxError(at, 'a word has no double quotes', 'Put a string in double quotes, and remove text that is not part of the value.')
}

function invalidValueError(text: string, at: number): JsonSyntaxError {
  if (text[at] === '<') return syntaxError(at, 'an HTML or XML tag begins', 'Use JSON.')
  if (',:]}'.includes(text[at] as string)) return syntaxError(at, `a value is missing before "${text[at]}"`, 'Write a value, or null.')
  return syntaxError(at, `the character ${codePointName(text, at)} cannot start a value`, 'Remove it, or put the value in double quotes.')
}
