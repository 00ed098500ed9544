/** Cancels, retries or gives up follow-ups, one request at a time. A refused follow-up does not stop the others. */
import type { FollowUpDocument } from '../../../edge/routes/follow-up-routes.ts'
import type { FollowUpRef } from '../../../link/follow-up-contract.ts'
import { pluralize } from '../../../std/text/format.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import type { RemoteOptions } from '../shell/node-requests.ts'
import type { Terminal } from '../shell/terminal.ts'
import { doneMessage } from './render.ts'
import { type Action, requestAction, requestPage } from './requests.ts'

export type CallAction = Exclude<Action, 'cancel'>

const refusalCodes = ['follow-up-unknown', 'follow-up-started', 'follow-up-not-failing', 'follow-up-running']
const pageRows = 1_000

/** Returns the node's refusal of this follow-up, or null after the action. Throws all other errors. */
async function act(terminal: Terminal, options: RemoteOptions, action: Action, ref: FollowUpRef): Promise<CliError | null> {
  try {
    const followUp = await requestAction(options, action, ref)
    terminal.printJson(followUp)
    terminal.print(doneMessage(action, followUp))
    return null
  } catch (error) {
    if (error instanceof CliError && refusalCodes.includes(error.code)) return error
    throw error
  }
}

export async function actOnEach(terminal: Terminal, options: RemoteOptions, action: Action, refs: readonly FollowUpRef[]): Promise<number> {
  let exitCode: number = exitCodes.ok
  for (const ref of refs) {
    const refusal = await act(terminal, options, action, ref)
    if (refusal === null) continue
    exitCode = exitCodes.failed
    terminal.printJson({ ...ref, error: { code: refusal.code, message: refusal.message } })
    terminal.print(terminal.style('red', refusal.message))
  }
  return exitCode
}

/** Skips a follow-up that has stopped failing since it was listed. A running call needs no retry, but still has to be given up. */
export async function actOnFailing(terminal: Terminal, options: RemoteOptions, action: CallAction, command: string): Promise<number> {
  let [done, running] = [0, 0]
  for await (const { number } of failingFollowUps(options, command)) {
    const refusal = await act(terminal, options, action, { number })
    if (refusal === null) done += 1
    else if (refusal.code === 'follow-up-running') running += 1
  }
  terminal.printJson({ action, command, count: done, running })
  if (done + running === 0) terminal.print(`No call of '${command}' is failing.`)
  else terminal.print(`${action === 'retry' ? 'Retrying' : 'Gave up'} ${pluralize(done, 'call')} of '${command}'.`)
  if (running === 0) return exitCodes.ok
  const skipped = `Skipped ${pluralize(running, 'running call')}.`
  terminal.print(action === 'retry' ? skipped : terminal.style('yellow', `${skipped} Run this command again when no call is running.`))
  return action === 'retry' ? exitCodes.ok : exitCodes.failed
}

async function* failingFollowUps(options: RemoteOptions, command: string): AsyncGenerator<FollowUpDocument> {
  for (let after: number | null = 0; after !== null;) {
    const { followUps, next } = await requestPage(options, { after, limit: pageRows, command })
    yield* followUps.filter(({ lastFailure }) => lastFailure !== null)
    after = next
  }
}
