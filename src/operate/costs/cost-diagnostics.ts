/** Describes the costs of commands in text, as findings for `headrace doctor --url` and as notices for the log. */
import type { AnyCommand } from '../../app/command.ts'
import { type Finding, finding } from '../../link/doctor-report-contract.ts'
import { formatElapsed, pluralize } from '../../std/text/format.ts'
import type { CommandCost, Fallback, RecentCosts } from '../../owner/batch/cost-accounting.ts'

/** The text lists at most this many commands. The full list is in the details of the finding `commands`. */
const namedMax = 3
/** A command gets advice once its recent executions have taken this long in total, which is 5% of a minute. */
const adviceMsMin = 3_000
/** The advice is a warning if all handlers together have taken this share of the owner's time. */
const busyShareMin = 0.5
/** A fallback counts as a cause of a command's cost if it has occurred in this share of the attempts. */
const fallbackShareMin = 0.1

export interface Advice {
  readonly explanation: string
  readonly remedy: string
}

const guide = 'docs/start/commands.md#tables'
const moveOutRemedy = 'Call outside services in the `perform` of a follow-up, or before you submit the command.'

export function costFindings(recent: RecentCosts, definitions: ReadonlyMap<string, AnyCommand>): Finding[] {
  const { overMs, commands } = recent
  const costliest = commands.slice(0, namedMax)
  if (costliest.length === 0) return []
  const level = commands.reduce((total, { ms }) => total + ms, 0) >= overMs * busyShareMin ? 'warn' : 'info'
  const shares = costliest.map((cost) => `'${cost.command}' ${percent(cost.ms / overMs)} (${perAttemptText(cost)})`)
  const summary = `Share of the owner's time in the last ${formatElapsed(overMs)}: ${shares.join(', ')}.`
  const advise = (cost: CommandCost): Finding[] =>
    adviceFor(cost, definitions.get(cost.command)).map(({ explanation, remedy }) =>
      finding('slow-command', level, `'${cost.command}' takes ${percent(cost.ms / overMs)} of the owner's time. ${explanation}`, remedy, {
        ...cost,
        overMs,
      }),
    )
  return [
    finding('commands', 'info', summary, undefined, { ...recent }),
    ...costliest.filter(({ ms }) => ms >= adviceMsMin).flatMap(advise),
  ]
}

function adviceFor({ attempts, ms, outsideMs, roundTrips, fallbacks }: CommandCost, definition: AnyCommand | undefined): Advice[] {
  if (definition === undefined || !('run' in definition.handlers)) return []
  const { tables, databases = {} } = definition.options
  if (tables !== undefined) {
    const frequent = fallbacks.filter(({ count }) => count >= attempts * fallbackShareMin).map(explainFallback)
    const explanation = 'Its handler mostly waits for something other than its tables, and the whole batch waits with it.'
    return outsideMs >= ms / 2 ? [{ explanation, remedy: moveOutRemedy }] : frequent
  }
  const runsAloneText = 'Its handler runs for one command at a time, while all other commands wait.'
  if (Object.keys(databases).length === 0)
    return [{ explanation: runsAloneText, remedy: `Keep long computations out of the handler. ${moveOutRemedy}` }]
  const gain = roundTrips > 0 ? 'the commands of a batch share their round trips' : 'the commands of a batch share their statements'
  return [
    {
      explanation: runsAloneText,
      remedy: `Declare \`tables\` instead of \`databases\`, so that ${gain} (${guide}). ${moveOutRemedy}`,
    },
  ]
}

export function explainFallback({ reason, table, detail }: Fallback): Advice {
  const readAgain = `Its rows are read again after each write to '${table}', because`
  switch (reason) {
    case 'databases':
      return {
        explanation: 'It declares `databases` as well as `tables`, so it runs for one command at a time.',
        remedy: `Use only \`tables\` in this command (${guide}). If it needs SQL, use load, decide and save.`,
      }
    case 'view':
      return {
        explanation: `It runs for one command at a time, because any write may change the view '${table}'.`,
        remedy: 'Declare the tables behind the view instead.',
      }
    case 'own-write':
      return {
        explanation: `It runs for one command at a time, because it reads ${detail === null ? 'rows' : `the column '${detail}'`} after its own write to '${table}', and only the database knows the result.`,
        remedy: 'Make all reads before the first write, and compute new values in the handler.',
      }
    case 'side-effects': {
      if (detail?.includes('policy that may change'))
        return {
          explanation: `It runs for one command at a time, because '${table}' ${detail}.`,
          remedy: 'Change no setting in any policy or view.',
        }
      const remedy = detail?.includes('TRIGGER privilege')
        ? "Grant the TRIGGER privilege on the table directly to the app's account, not through a role, and restart the app."
        : 'If a write reads and changes no other rows, list the columns that the database sets in the option `triggersSet` of table(). The list may be empty.'
      return { explanation: `${readAgain} that table ${detail}.`, remedy }
    }
    case 'cascade':
      if (detail !== null)
        return {
          explanation: `Its rows are read again after a delete or a change of an indexed column in '${table}', because that write may cascade through '${detail}', whose foreign keys are unknown.`,
          remedy: `Add '${detail}' to the command's \`tables\`, with the option \`readOnly\`.`,
        }
      return {
        explanation: `Its rows are read again after each delete or change of a referenced column in '${table}', because a foreign key may carry that write on to other rows.`,
        remedy: 'Remove the CASCADE, SET NULL or SET DEFAULT action from the foreign key, and change the dependent rows in the handler.',
      }
    case 'two-keys':
      return {
        explanation: `${readAgain} that table is declared with different keys or names, together with its partition, or both with and without \`readOnly\` under row-level security.`,
        remedy: 'Declare the table once, and use find() to look up rows by other columns.',
      }
    case 'key-comparison':
      return {
        explanation: `${readAgain} only the database can compare the values that identify those rows.`,
        remedy:
          'Look up rows by a column of integers, UUIDs, bytes, or text with a binary collation. Pass values of that type, without trailing spaces, and give every new row its key.',
      }
    case 'unknown-value':
      return {
        explanation: `It needs round trips of its own to read the column '${detail}' of '${table}', which the database computed or rounded in an earlier command's write.`,
        remedy: 'Write the exact value from the handler, or do not read that column. Returning or copying a whole row reads every column.',
      }
    case 'dependent-read':
      return {
        explanation: "It needs round trips of its own, because an earlier command's write decides which rows it reads.",
        remedy: "Take the keys from the command's input where you can, and read the rows together with Promise.all.",
      }
    case 'violation':
      return {
        explanation: 'The database often refuses its writes, and each time the batch is applied again in smaller groups.',
        remedy: 'Check for the conflict with get() or find(), and return reject() before the write.',
      }
  }
}

const percent = (share: number): string => (share < 0.01 ? '<1%' : `${Math.min(100, Math.round(share * 100))}%`)
const rounded = (value: number): number => Number(value.toPrecision(2))

function perAttemptText({ attempts, ms, roundTrips }: CommandCost): string {
  const trips = roundTrips === 0 ? '' : ` and ${pluralize(rounded(roundTrips / attempts), 'round trip')}`
  return `${rounded(ms / attempts).toLocaleString('en-US')} ms${trips} each`
}
