/**
 * Defines `headrace run`, which runs a TypeScript program in the same way as an app: without a build step, on every
 * supported version of Node.js.
 */
import type { Command } from 'commander'
import { resolveExistingFile, runProgram } from '../../../process/app-file.ts'
import { CompileError } from '../../../process/loader/decorator-compiler.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { wrapAction, flushAndExit, reportError } from '../shell/subcommand-runner.ts'
import { signalWhenOrphaned } from '../shell/shutdown-signals.ts'
import { createTerminal, withTimes } from '../shell/terminal.ts'
import { watchInfo } from '../watch/watched-process.ts'

const help = `
Arguments after the file are passed to the program. The program exits when it
has nothing left to do, and handles signals itself. Types are not checked.

The program is not Node's main module: require.main is not the program, and
cluster.fork() cannot start it. Node itself loads JavaScript files, by its own
rules.

Examples:
  headrace run worker.ts
  headrace run --watch worker.ts
  headrace run import.ts orders.csv --dry-run

Exit codes: the program's exit code; 2 if the file does not exist or its
decorators cannot be compiled; 0 if a signal stops --watch.
`

interface Flags {
  readonly watch?: boolean
  readonly json?: boolean
}

export function addRun(program: Command): void {
  program
    .command('run')
    .description('run a TypeScript program, such as a queue worker')
    .argument('<program>', 'the program file, such as worker.ts')
    .argument('[arguments...]', 'arguments for the program')
    .option('--watch', 'restart when the program or a file that it imports changes')
    .option('--json', "print this command's own messages to stdout as JSON lines")
    .addHelpText('after', help)
    .action(async (file: string, args: string[], _own: Flags, command: Command) => {
      const { watch, json } = command.optsWithGlobals<Flags>()
      if (watch === true && watchInfo === null)
        return wrapAction(async ({ terminal }) => (await import('../watch/watch.ts')).watch(terminal, file), { logs: true })(command)
      try {
        process.argv = [process.execPath, resolveExistingFile(file), ...args]
      } catch (error) {
        await flushAndExit(reportError(withTimes(createTerminal(json === true)), error))
      }
      // The command line ignores broken pipes, but the user's program should get an error when its stdout or stderr is closed.
      for (const stream of [process.stdout, process.stderr]) stream.removeAllListeners('error')
      signalWhenOrphaned()
      try {
        await runProgram(process.argv[1] as string)
      } catch (error) {
        // Errors that the program throws are passed on, so that Node.js prints them with their stack trace.
        if (!(error instanceof CompileError)) throw error
        await flushAndExit(reportError(withTimes(createTerminal(json === true)), new HeadraceError('file-failed', error.message)))
      }
    })
}
