/** Generates documentation pages from the tables that the code itself uses, so that each fact is stated in only one place. */
import { errorTable } from '../src/std/errors/error-table.ts'
import { environmentName, flagName, limitTable } from '../src/app/options.ts'
import { edgeTable, serverTable } from '../src/edge/options.ts'
import type { NumberOption } from '../src/std/options/bounds.ts'
import { enginesPage } from './engines-page.ts'

export interface Page {
  /** The path of the page, relative to the root of the repository. */
  readonly file: string
  readonly text: string
}

/** Returns every generated page, with the text that its file should contain. */
export function pages(): Page[] {
  return [
    { file: 'docs/reference/errors.md', text: errorsPage() },
    { file: 'docs/engines/engines.md', text: `${notice('src/entries and the capabilities of the engines')}\n\n${enginesPage(table)}` },
    { file: 'docs/reference/options.md', text: optionsPage() },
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
  return `${notice('src/std/errors/error-table.ts')}

# Errors

Every Headrace error has one of the codes in this table. Codes are stable. An error's message gives the specifics and says what to do, but its wording may change. The [glossary](../concepts/glossary.md) explains terms such as home, owner and dead letter.

- In code, an error is a \`HeadraceError\` with \`code\`, \`message\`, \`status\`, \`retryable\`, \`details\` and, if known, \`retryAfterMs\`.
- Over HTTP, an error is a problem document (RFC 9457) with the same \`code\` and the HTTP status shown in the table. The \`Retry-After\` header says how long to wait before you retry.
- *Retryable* means that the same call may succeed later without any change by the caller. Retry a command with its original id.

${table(['Code', 'Status', 'Retryable', 'What happened', 'What to do'], rows)}
`
}

function optionsPage(): string {
  return `${notice('src/app/options.ts and src/edge/options.ts')}

# Options

Every limit has a default, and bounds that are checked at startup. Its name includes its unit. Headrace uses the first value that it finds, in this order:

1. The option in your code, such as \`batchCommandsMax\`.
2. The flag of \`headrace start\`, such as \`${flagName('batchCommandsMax')}\`.
3. The environment variable, such as \`${environmentName('batchCommandsMax')}\`.
4. The default.

An unknown option causes an error that suggests the closest known name.

The [glossary](../concepts/glossary.md) explains terms such as home, owner and edge. [Errors](errors.md) lists the error codes, such as \`queue-full\`.

## The app

Pass these options to \`defineApp({ … })\`.

${optionsOf(limitTable)}

The app also has these options:

- \`dataDir\` (\`${environmentName('dataDir')}\`, default \`data\`) is the directory for SQLite databases that do not specify their own file.
- \`nodeName\` (\`${environmentName('nodeName')}\`) is this node's name when you run [several nodes](../operate/nodes.md).
- \`linkHost\` (\`${environmentName('linkHost')}\`) is the address at which the other nodes reach this node.

## The routes

These options apply to both the Fastify plugin and the server.

${optionsOf(edgeTable)}

## The server

These options apply to \`headrace start\` and \`serve\`.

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
  return table(['Option', 'Default', 'Bounds', 'Description'], rows)
}

function table(header: readonly string[], rows: readonly (readonly string[])[]): string {
  const line = (cells: readonly string[]): string => `| ${cells.map((cell) => cell.replaceAll('|', '\\|')).join(' | ')} |`
  return [line(header), line(header.map(() => '---')), ...rows.map(line)].join('\n')
}

/** Formats an integer with the unit that appears in the option's name, such as `Bytes` or `Ms`. */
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
