/** Generates documentation pages from the tables that the code itself uses, so that each fact is stated in only one place. */
import { type ErrorCode, errorTable } from '../src/std/errors/error-table.ts'
import { environmentName, flagName, limitTable } from '../src/app/options.ts'
import { limitTable as cacheLimitTable } from '../src/components/cache/options.ts'
import { edgeTable, serverTable } from '../src/app/http-limits.ts'
import { consumerLimitTable, queueLimitTable, topicLimitTable } from '../src/components/queue/options.ts'
import type { NumberOption } from '../src/std/options/bounds.ts'
import { coordinatorLimitTable } from '../src/components/transaction/coordinator/options.ts'
import { orchestratorLimitTable } from '../src/components/transaction/orchestrator/options.ts'
import { enginesPage } from './engines-page.ts'
import { spikeChart } from './pictures/spike-chart.ts'
import { throughputChart } from './pictures/throughput-chart.ts'
import { writePathDiagram } from './pictures/write-path-diagram.ts'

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
    { file: 'docs/reference/component-options.md', text: componentOptionsPage() },
    { file: 'docs/images/write-path.svg', text: writePathDiagram() },
    { file: 'docs/images/spike.svg', text: spikeChart() },
    { file: 'docs/images/throughput.svg', text: throughputChart() },
  ]
}

const notice = (source: string): string => `<!-- Written by \`npm run docs\` from ${source}. -->`

/** The headings of the errors page. Each section runs from its code to the next section, in the order of the error table. */
const errorSections: readonly (readonly [first: ErrorCode, heading: string])[] = [
  ['body-not-json', 'Requests'],
  ['overloaded', 'Overload and availability'],
  ['handler-failed', 'Handlers and queries'],
  ['sql-failed', 'SQL and data files'],
  ['tables-missing', 'Database servers and transactions'],
  ['saga-invalid', 'Sagas'],
  ['cache-key-invalid', 'Cache'],
  ['engine-unavailable', 'Engines'],
  ['lock-key-invalid', 'Locks'],
  ['message-invalid', 'Queues and logs'],
  ['balancer-missing', 'Load balancers'],
  ['node-unreachable', 'The client'],
  ['option-unknown', 'Startup and administration'],
]

function errorsPage(): string {
  const rows = Object.entries(errorTable).map(([code, { status, retryable, title, remedy }]) => [
    `\`${code}\``,
    retryable ? `${status}, retryable` : String(status),
    // Markdown would show a bare __proto__ as a bold word without its underscores.
    `${title}. ${remedy}`.replace('__proto__', '`__proto__`'),
  ])
  const starts = errorSections.map(([first]) => Object.keys(errorTable).indexOf(first))
  const sections = errorSections.map(
    ([, heading], index) => `## ${heading}\n\n${table(['Code', 'Status', 'Description'], rows.slice(starts[index], starts[index + 1]))}`,
  )
  return `${notice('src/std/errors/error-table.ts')}

# Errors

Every error has a stable \`code\`, and a message whose wording may change. A *retryable* call may succeed later without any change. Always retry a command with its original id.

In code, an error is a \`HeadraceError\` with \`code\`, \`message\`, \`status\`, \`retryable\`, \`details\` and, if known, \`retryAfterMs\`. Over [HTTP](http.md), it is a problem document. The [glossary](../concepts/glossary.md) explains terms such as home and owner.

${sections.join('\n\n')}
`
}

function optionsPage(): string {
  return `${notice('src/app/options.ts and src/app/http-limits.ts')}

# Options

Set a limit in code (\`handlerTimeoutMs: 2000\`), with a flag of \`headrace start\` (\`${flagName('handlerTimeoutMs')} 2000\`), or in the environment (\`${environmentName('handlerTimeoutMs')}=2000\`). Code overrides the flag, and the flag overrides the environment. Give times in milliseconds and sizes in bytes.

An unknown \`HEADRACE_…\` variable that looks like a limit is refused with \`option-unknown\`, so that a misspelled limit cannot go unnoticed. A name looks like a limit if it ends in \`_MAX\`, \`_MS\`, \`_MS_DEFAULT\`, \`_BYTES\` or \`_PARTITIONS\`, or begins with \`HEADRACE_MAX_\`. Other unknown variables are ignored, and so are empty variables and the service links of Kubernetes.

Check these defaults first:

- \`handlerTimeoutMs\` and \`queryTimeoutMs\` limit how long your code may run.
- \`outcomeRetentionMs\` sets how long a command can be resent safely.
- \`inputBytesMax\` and \`resultBytesMax\` limit the size of a command.

## The app

Pass these options to \`defineApp\`. The [glossary](../concepts/glossary.md) explains terms such as home and edge.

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

The server also takes \`host\` (\`HEADRACE_HOST\`, default 127.0.0.1) and \`logLevel\` (\`HEADRACE_LOG_LEVEL\`).
`
}

function componentOptionsPage(): string {
  const tables = {
    'createCache': cacheLimitTable,
    'createQueue': queueLimitTable,
    'queue.declare': topicLimitTable,
    'consumer.run': consumerLimitTable,
    'createCoordinator': coordinatorLimitTable,
    'createOrchestrator': orchestratorLimitTable,
  }
  const sections = Object.entries(tables).map(([call, options]) => {
    const rows = Object.entries<NumberOption>(options).map(([name, option]) => [`\`${name}\``, amount(name, option.default), option.about])
    return `## \`${call}\`\n\n${table(['Option', 'Default', 'Description'], rows)}`
  })
  return `${notice('the options.ts of each component')}

# Options of the components

The defaults suit most programs. To change a limit, pass it to the call that heads its table.

${sections.join('\n\n')}
`
}

function optionsOf(options: Readonly<Record<string, NumberOption>>): string {
  const rows = Object.entries(options).map(([name, { default: defaultValue, min, max, about }]) => [
    `\`${name}\``,
    amount(name, defaultValue),
    max === Number.MAX_SAFE_INTEGER ? `at least ${amount(name, min)}` : `${amount(name, min)} to ${amount(name, max)}`,
    about,
  ])
  return table(['Option', 'Default', 'Bounds', 'Description'], rows)
}

function table(header: readonly string[], rows: readonly (readonly string[])[]): string {
  const line = (cells: readonly string[]): string => `| ${cells.map((cell) => cell.replaceAll('|', '\\|')).join(' | ')} |`
  return [line(header), line(header.map(() => '---')), ...rows.map(line)].join('\n')
}

/** Formats an integer for an option. A size gets the largest unit that divides it. */
function amount(name: string, value: number): string {
  if (name === 'port') return String(value)
  if (name.includes('Bytes')) {
    for (const [unit, size] of Object.entries({ TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10 })) {
      if (value >= size && value % size === 0) return `${value / size} ${unit}`
    }
    return `${value} B`
  }
  return value.toLocaleString('en-US')
}
