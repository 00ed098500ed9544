/**
 * What the text of a statement tells, without a parser. It is cautious enough for every engine:
 * a select can write, by a function that it calls.
 */

/** Finds these words with the bracket behind them; not such a name in a schema, or at the end of a longer name. */
export const functionCallPattern = (words: string): RegExp =>
  new RegExp(String.raw`\b(?<![$\u0080-\uffff]|\.\s*)(${words.split(/\s+/).join('|')})\s*\(`, 'gi')

/** What a select may call and still be a plain read; anything else may write. */
const pureCalls = functionCallPattern(
  `count sum min max avg coalesce nullif greatest least lower upper length abs round floor ceil now date_trunc extract in any all exists values
  and or not on as where from using over cast by when then else having filter row_number rank array row substring concat string_agg array_agg distinct union select to_char`,
)

/** Whether a statement reads and nothing else, as far as its text tells; a doubt counts as a write. */
export function isPlainRead(parts: readonly string[]): boolean {
  const text = parts.join('$')
  const statement = text.slice(firstWordIndex(text))
  if (!/^(select|values|table)\b/i.test(statement)) return false
  if (/\b(into|for)\b|\bwith\b[\s\S]*\b(insert|update|delete|merge)\b/i.test(statement)) return false
  return !/([\w"`\u0080-\uffff]\$*|\*\/|(--|#).*\n)\s*\(/.test(statement.replace(pureCalls, ''))
}

/** Where the first word begins: after blanks, semicolons and comments, which PostgreSQL nests. */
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
