/** Finds user variables, such as `@tenant`, in SQL text. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { MethodCall } from '../../sql/database-method-calls.ts'
import { quoted } from '../catalog/table-metadata.ts'

/** Text in a string may match too, so these patterns admit only names that the server accepts. */
const plainName = /[\w$.\u0080-\ud7ff]{1,64}(?![\w$.])/.source
const quotedName = /(?<quote>[`'"])(?<name>(?:(?!\k<quote>)[ -\ud7ff]){1,64})(?<! )\k<quote>/.source
const variable = new RegExp(`(?<![@\\w$'"\`])@(?:${plainName}|${quotedName})`, 'g')
const assignment = new RegExp(`${variable.source}\\s*:=|\\binto\\s+@.*?(?:\\bfrom\\b|$)|\\bcall\\b.*`, 'gis')
const quotedText = /(@'[^']*')|'(?:[^'\\]|\\.)*'/gs
const none: readonly string[] = []

/** Returns each variable in one spelling: in lower case, and in quotes only if it needs them. */
export const variablesIn = (text: string): string[] =>
  Array.from(text.matchAll(variable), (match) => variableNamed(match.groups?.['name'] ?? match[0].slice(1)))

export const variableNamed = (name: string): string => `@${/^[\w$.]+$/.test(name) ? name : quoted(name)}`.toLowerCase()

/** Returns the text of a statement without its strings, or null if the call cannot mention a variable. */
function textOf(call: MethodCall): string | null {
  return call.method === 'sql' && call.parts.some((part) => part.includes('@')) ? call.parts.join('?').replace(quotedText, '$1 ') : null
}

export function assignedBy(call: MethodCall): readonly string[] {
  const text = textOf(call)
  return text === null ? none : (text.match(assignment) ?? []).flatMap(variablesIn)
}

/**
 * Throws 'statement-refused' if a read uses a variable from an earlier read of its query, because each read may run in
 * another session. `earlier` collects the variables of the query.
 */
export function refuseEarlierVariables(call: MethodCall, earlier: Set<string>, database: string): void {
  const own = assignedBy(call)
  const used = variablesIn(textOf(call) ?? '').find((name) => earlier.has(name) && !own.includes(name))
  if (used !== undefined)
    throw new HeadraceError(
      'statement-refused',
      `In a query, ${used} does not keep its value from one statement on '${database}' to the next. Pass the value as a parameter.`,
    )
  for (const name of own) earlier.add(name)
}
