/** Runs the action of a subcommand. Provides the action with a terminal, and converts a thrown error into a message and an exit code. */
import type { Command } from 'commander'
import { EngineUrlError } from '../../../components/engines/engine-url.ts'
import { showCrashes } from '../../../process/uncaught-errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage, isInstance, textFieldOf } from '../../../std/errors/thrown-values.ts'
import { escapeLines } from '../../../std/text/escape.ts'
import { CliError, exitCodes, usageError } from './exit-codes.ts'
import { createTerminal, printProblem, type Terminal, withTimes } from './terminal.ts'

export interface Invocation<Options> {
  readonly terminal: Terminal
  readonly options: Options & { readonly json?: boolean }
  /** The positional arguments. */
  readonly args: readonly string[]
}

/** Resolves with the exit code. */
export type Action<Options> = (invocation: Invocation<Options>) => Promise<number>

/**
 * Wraps an `Action` as an action handler for the `commander` library. The process exits with the action's exit code,
 * even if handles are still open.
 *
 * Set `logs` for a subcommand that runs until it is stopped. Its JSON lines form a log, so each line gets a timestamp.
 */
export function wrapAction<Options>(action: Action<Options>, { logs = false } = {}): (...actionArgs: unknown[]) => Promise<void> {
  return async (...actionArgs) => {
    showCrashes()
    const command = actionArgs.at(-1) as Command
    const options = command.optsWithGlobals() as Options & { json?: boolean }
    const plain = createTerminal(options.json === true)
    const terminal = logs ? withTimes(plain) : plain
    await flushAndExit(await runReportingErrors(terminal, () => action({ terminal, options, args: command.args })))
  }
}

async function runReportingErrors(terminal: Terminal, run: () => Promise<number>): Promise<number> {
  try {
    return await run()
  } catch (error) {
    return reportError(terminal, error)
  }
}

/** Prints an error as text and, with --json, also as JSON. Returns the exit code for the error. */
export function reportError(terminal: Terminal, error: unknown): number {
  const { exitCode, code, hint: rawHint, message: rawMessage } = asCliError(error)
  const message = withoutPasswords(rawMessage)
  const hint = rawHint === undefined ? undefined : withoutPasswords(rawHint)
  terminal.printJson({ error: { code, message, ...(hint === undefined ? {} : { hint }) } })
  printProblem(terminal, 'error', message)
  for (const line of hint === undefined ? [] : escapeLines(hint)) terminal.note(line)
  return exitCode
}

/** The error messages of the argument parser quote the command line, which may have URLs with passwords. */
export function withoutPasswords(text: string, args: readonly string[] = process.argv): string {
  // The text alone does not show where a password with spaces ends.
  const passwords = args.flatMap((word) => /:\/\/[^:/]*(:.*@)/s.exec(word)?.[1] ?? [])
  return passwords
    .reduce((rest, password) => rest.replaceAll(password, ':***@'), text)
    .replace(/(\w:\/\/[^\s:/]*:)\S*@/g, '$1***@')
    .replace(/(password\w*=)[^&\s]*/gi, '$1***')
    .replace(/([?&](?:ssl|tls)[\w-]*=)(?:\{|%7B)[^&]*(?:key|passphrase)[^&]*/gi, '$1***')
}

const usageCodes: ReadonlySet<string> = new Set([
  'option-unknown',
  'option-invalid',
  'app-invalid',
  'app-missing',
  'file-missing',
  'file-failed',
])

function asCliError(error: unknown): CliError {
  if (isInstance(error, CliError)) return error
  if (isInstance(error, EngineUrlError)) return usageError(error.message, error.hint)
  if (HeadraceError.is(error)) {
    const usage = usageCodes.has(error.code)
    return new CliError(usage ? exitCodes.usage : exitCodes.unavailable, error.code, error.message)
  }
  return new CliError(exitCodes.failed, 'unexpected', textFieldOf(error, 'stack') || errorMessage(error))
}

export async function flushAndExit(code: number): Promise<never> {
  for (const stream of [process.stdout, process.stderr]) await new Promise<void>((resolve) => stream.write('', () => resolve()))
  process.exit(code)
}
