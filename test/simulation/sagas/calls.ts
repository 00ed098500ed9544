/** Simulates calls to the services of sagas and TCC transactions. As on a real network, a call can be lost, delayed or duplicated. */
import { type CallReply, StepRefused } from '../../../dist/components/transaction/index.js'
import { network } from '../net/network.ts'
import type { Program } from '../programs.ts'
import { currentProcess, world } from '../world.ts'

/** A call to a service. It has the headers that `receiveCall` reads, and a flag that makes the service refuse the call. */
export interface Call {
  readonly headers: Readonly<Record<string, string>>
  readonly refuses: boolean
}

export interface Service {
  readonly program: Program
  receive(call: Call): Promise<CallReply>
}

/** The fields of a saga step that are needed to call a service. */
export interface Step {
  readonly gid: string
  readonly branch: string
  readonly operation: string
  readonly attempt: number
}

/** The maximum delay of a duplicated call, in milliseconds. */
export const duplicateDelayMsMax = 4_000

/**
 * Calls a service, and rejects with the same kinds of errors as `httpStep`. If no response arrives, the promise never
 * settles, and the step's timeout ends the attempt.
 */
export function callService({ program, receive }: Service, step: Step, refuses: boolean): Promise<unknown> {
  const from = currentProcess()
  const { gid, branch, operation, attempt } = step
  const headers = {
    'headrace-gid': gid,
    'headrace-branch': branch,
    'headrace-operation': operation,
    'headrace-attempt': String(attempt),
  }
  return new Promise((resolve, reject) => {
    const latencyMs = (): number => network.delayMs(from.host, program.host)
    const deliver = (afterMs: number, onReply: (reply: CallReply) => void): void => {
      if (network.isBlocked(from.host, program.host)) return
      const { process } = program
      world.schedule(afterMs, process, () => {
        void receive({ headers, refuses }).then((reply) => {
          if (!network.isBlocked(from.host, program.host)) world.schedule(latencyMs(), from, () => onReply(reply))
        })
      })
    }
    deliver(latencyMs(), ({ status, body }) => {
      if (status === 200) return resolve(body)
      const { code, message } = body as { readonly code: string; readonly message: string }
      const isRetryable = status >= 500 || [408, 425, 429].includes(status)
      reject(isRetryable ? new Error(`${status} ${code}: ${message}`) : new StepRefused(code, message))
    })
    if (from.random.chance(0.1)) deliver(from.random.int(duplicateDelayMsMax), () => {})
  })
}
