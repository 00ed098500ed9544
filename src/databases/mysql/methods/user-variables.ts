/** Finds user variables, such as `@tenant`, in SQL text. A returned name has its ASCII letters in lower case, and quotes only if it needs them. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { quoted } from '../catalog/table-metadata-cache.ts'

/** The strings of a stored program match too. So matches may overlap, and only names that the server accepts are found. */
const plainName = /([\w$.\u0080-\ud7ff\ue000-\uffff]{1,64})(?![\w$.])/.source
const quotedName = /(?<quote>[`'"])((?:(?!\k<quote>)[^\0\ud800-\udfff]|\k<quote>{2}){1,64})(?<![ \t-\r])\k<quote>/.source
const variable = new RegExp(`(?<!@)@(?=${plainName}|${quotedName})`, 'g')
const target = `@(?:[^\\s@:'"\`,]|'[^']*'|"[^"]*"|\`[^\`]*\`)+`
const assignment = new RegExp(`${target}\\s*:=|\\binto\\s*${target}(?:\\s*,\\s*${target})*|^\\W*(?:call|get)\\b.*`, 'gis')

export const variableNamed = (name: string): string =>
  `@${/^[\w$.]+$/.test(name) ? name : quoted(name)}`.replace(/[A-Z]/g, (letter) => letter.toLowerCase())

export const variablesIn = (text: string): string[] =>
  Array.from(text.matchAll(variable), ([, plain, quote = '', name = '']) => variableNamed(plain ?? name.replaceAll(quote + quote, quote)))

/** Returns the variables that a statement may assign, given its `words` (see `raw-sql.ts`). */
export const assignedBy = (words: string): string[] => (words.includes('@') ? (words.match(assignment) ?? []).flatMap(variablesIn) : [])

/**
 * Throws 'statement-refused' if a read uses a variable from an earlier read of its query, because each read may run in
 * another session. `earlier` collects the variables of the query.
 */
export function refuseEarlierVariables(words: string, earlier: Set<string>, database: string): void {
  const own = assignedBy(words)
  const used = variablesIn(words).find((name) => earlier.has(name) && !own.includes(name))
  if (used !== undefined)
    throw new HeadraceError(
      'statement-refused',
      `In a query, ${used} does not keep its value from one statement on '${database}' to the next. Pass the value as a parameter.`,
    )
  for (const name of own) earlier.add(name)
}
