/**
 * The pages of the documentation that are written by the code itself: what they
 * say stands once, in the tables that the code reads.
 */
import { errorTable } from '../src/std/error-table.ts'
import { environmentName, flagName, limitTable } from '../src/app/options.ts'
import { edgeTable, serverTable } from '../src/edge/options.ts'
import type { NumberOption } from '../src/std/bounds.ts'
import { enginesPage } from './engines-page.ts'

export interface Page {
  /** Below the root of the repository. */
  readonly file: string
  readonly text: string
}

/** Every page, as it should stand on disk. */
export function pages(): Page[] {
  return [
    { file: 'docs/errors.md', text: errorsPage() },
    { file: 'docs/engines.md', text: `${notice('src/entries and the capabilities of the engines')}\n\n${enginesPage(table)}` },
    { file: 'docs/options.md', text: optionsPage() },
  ]
}

const notice = (source: string): string => `<!-- Written by \`npm run docs\` from ${source}. -->`

function errorsPage(): string {
  const rows = Object.entries(errorTable).map(([code, { status, retryable, title, remedy }]) => [
    `\`${code}\``,
    String(status),
    retryable ? 'yes' : 'no',
    title,
    remedy,
  ])
  return `${notice('src/std/error-table.ts')}

# Errors

Every error that leaves Headrace carries a code of this table. A code is stable; a message names the thing it is about and says what to do, and may change.

- In code, an error is a \`HeadraceError\` with \`code\`, \`message\`, \`status\`, \`retryable\`, \`details\` and, where it is known, \`retryAfterMs\`.
- Over HTTP, an error is a problem document (RFC 9457) with the same \`code\`, under the status of the table; \`Retry-After\` says when a repeated call makes sense.
- *Again* says whether the same call may succeed later without a change by the caller. A command is repeated under its own id.

${table(['Code', 'Status', 'Again', 'What happened', 'What to do'], rows)}
`
}

function optionsPage(): string {
  return `${notice('src/app/options.ts and src/edge/options.ts')}

# Options

Every limit has a name with its unit, a default, and bounds that are checked at the start. What the code gives counts first, then the flag of \`headrace start\` (\`${flagName('batchCommandsMax')}\`), then the environment variable (\`${environmentName('batchCommandsMax')}\`), then the default. An unknown option is refused, with the nearest known name.

## The app

For \`defineApp({ … })\`.

${optionsOf(limitTable)}

Beside them, \`dataDir\` (\`${environmentName('dataDir')}\`, default \`data\`) is the directory of the SQLite databases that name no file of their own. Among [several nodes](nodes.md), \`nodeName\` (\`${environmentName('nodeName')}\`) is what this one is called, and \`linkHost\` (\`${environmentName('linkHost')}\`) the address by which the others reach it.

## The routes

For the Fastify plugin and the server.

${optionsOf(edgeTable)}

## The server

For \`headrace start\` and \`serve\`.

${optionsOf(serverTable)}
`
}

function optionsOf(options: Readonly<Record<string, NumberOption>>): string {
  const rows = Object.entries(options).map(([name, { default: defaultValue, min, max, about }]) => [
    `\`${name}\``,
    amount(name, defaultValue),
    `${amount(name, min)} to ${amount(name, max)}`,
    about,
  ])
  return table(['Option', 'Default', 'Bounds', 'What it limits'], rows)
}

function table(header: readonly string[], rows: readonly (readonly string[])[]): string {
  const line = (cells: readonly string[]): string => `| ${cells.map((cell) => cell.replaceAll('|', '\\|')).join(' | ')} |`
  return [line(header), line(header.map(() => '---')), ...rows.map(line)].join('\n')
}

/** A whole number in the unit that the name of its option ends with. */
function amount(name: string, value: number): string {
  if (value === Number.MAX_SAFE_INTEGER) return '2^53 − 1'
  if (name === 'port') return String(value)
  if (name.includes('Bytes')) {
    for (const [unit, size] of Object.entries({ TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10 })) {
      if (value >= size && value % size === 0) return `${value / size} ${unit}`
    }
    return `${value} B`
  }
  return `${value.toLocaleString('en-US')}${/Ms(?:Max|Default)?$/.test(name) ? ' ms' : ''}`
}
