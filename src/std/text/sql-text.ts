/**
 * Inspects the text of a SQL statement without parsing it. The checks are conservative enough for every engine. For
 * example, they allow for a SELECT that writes by calling a function.
 */

/** Matches any of the words before an opening parenthesis, but not a schema-qualified name or the end of a longer name. */
export const functionCallPattern = (words: string): RegExp =>
  new RegExp(String.raw`\b(?<![$\u0080-\uffff]|\.\s*)(${words.split(/\s+/).join('|')})\s*\(`, 'gi')

/** The functions and keywords that may precede a parenthesis in a read-only SELECT. Any other call is assumed to write. */
const pureCalls = functionCallPattern(
  `count sum min max avg coalesce nullif greatest least lower upper length abs round floor ceil now date_trunc extract in any all exists values
  and or not on as where from using over cast by when then else having filter row_number rank array row substring concat string_agg array_agg distinct union select to_char`,
)

/** If the text leaves any doubt, the statement counts as a write. */
export function isPlainRead(parts: readonly string[]): boolean {
  const text = parts.join('$')
  const statement = text.slice(firstWordIndex(text))
  if (!/^(select|values|table)\b/i.test(statement)) return false
  if (/\b(into|for)\b|\bwith\b[\s\S]*\b(insert|update|delete|merge)\b/i.test(statement)) return false
  return !callsUnknownFunction(statement)
}

export const callsUnknownFunction = (text: string): boolean =>
  /([\w"`\u0080-\uffff]\$*|\*\/|(--|#)[^\n]*\n)\s*\(/.test(text.replace(pureCalls, ''))

/** Skips whitespace, semicolons and comments. Block comments may be nested, as in PostgreSQL. */
export function firstWordIndex(text: string): number {
  let at = 0
  for (;;) {
    const blank = /^[\s;]+|^--[^\n]*/.exec(text.slice(at))
    if (blank !== null) {
      at += blank[0].length
      continue
    }
    if (!text.startsWith('/*', at)) return at
    let depth = 0
    do {
      if (text.startsWith('/*', at)) [depth, at] = [depth + 1, at + 2]
      else if (text.startsWith('*/', at)) [depth, at] = [depth - 1, at + 2]
      else at += 1
    } while (depth > 0 && at < text.length)
  }
}
