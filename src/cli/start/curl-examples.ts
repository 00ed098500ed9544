/** What to try on a node that has just started: lines that can be copied into a shell. */
import { parametersOf } from '../../client/query-parameters.ts'
import type { AppDescription } from '../../link/contract.ts'
import { shellWord } from '../../std/text/shell-quoting.ts'
import { sampleOf } from './sample-input.ts'

/** The part of an OpenAPI description that is read here. */
export interface InputSchemas {
  readonly components: { readonly schemas: Readonly<Record<string, unknown>> }
}

export function invitation(
  { commands: [command], queries: [query], identity }: AppDescription,
  openapi: InputSchemas,
  url: string,
  operationsUrl: string = url,
): string[] {
  const sample = (name: string): unknown => sampleOf(openapi.components.schemas[`${name}.input`])
  const lines: string[] = []
  const who = (identity?.headers ?? []).map((name) => ` -H '${name}: …'`).join('')
  if (command !== undefined) {
    lines.push(...sending(url, command, 'k1', JSON.stringify(sample(command)), who))
    lines.push(`curl ${url}/outcomes/${command}/k1${who}`)
  }
  if (query !== undefined) {
    const search = parametersOf(sample(query) ?? {}).exact
    lines.push(`curl ${shellWord(`${url}/queries/${query}${search === '' ? '' : `?${search}`}`)}${who}`)
  }
  lines.push(`curl ${operationsUrl}/openapi.json`)
  return lines
}

/** A command as curl sends it, in lines that fit into 80 columns where the input does. */
export function sending(url: string, command: string, id: string, input: string, who = ''): string[] {
  return [
    `curl ${url}/commands/${command} \\`,
    `  -H 'Idempotency-Key: ${id}' -H 'Content-Type: application/json' \\`,
    ...(who === '' ? [] : [` ${who} \\`]),
    `  -d ${shellWord(input)}`,
  ]
}
