/** The exit codes of `headrace`. A calling program can determine the result from the exit code alone. */
export const exitCodes = Object.freeze({
  ok: 0,
  /** The subcommand ran, but its result is negative: a check failed, a problem was found, or an operation was refused. */
  failed: 1,
  /** The command line, or a file that it names, is invalid. Nothing was done. */
  usage: 2,
  /** The subcommand could not start, listen or connect. */
  unavailable: 3,
  /** Shells use the same code for SIGINT: 128 plus the signal number. */
  interrupted: 130,
})

export const exitCodesHelp = `
Exit codes:
  0    success
  1    failure: a check failed or an operation was refused
  2    the command line or a file that it names is invalid; nothing was done
  3    could not start, listen or connect
  130  interrupted
`

export class CliError extends Error {
  readonly exitCode: number
  /** A stable, machine-readable error code, like the codes of `HeadraceError`. */
  readonly code: string
  readonly hint: string | undefined

  constructor(exitCode: number, code: string, message: string, hint?: string) {
    super(message)
    this.name = 'CliError'
    this.exitCode = exitCode
    this.code = code
    this.hint = hint
  }
}

/** Creates the error for an invalid command line. A mistake that has a code of its own needs `CliError` instead. */
export function usageError(message: string, hint?: string): CliError {
  return new CliError(exitCodes.usage, 'usage', message, hint)
}
