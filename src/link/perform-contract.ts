/** What the owner exchanges with the code that calls `perform`, which may run in another process. */
import type { NextAttempt } from '../app/perform-retry.ts'
import type { FollowUpFailure } from '../home/follow-up-contract.ts'
import type { QueryMessage } from './contract.ts'
import type { Sender } from '../app/identify-caller.ts'

export interface PerformCall extends Sender {
  readonly command: string
  readonly id: string
  /** The input as JSON text. */
  readonly input: string
  readonly attempt: number
  readonly dueAt: number
  readonly traceparent?: string | undefined
  /** True if an earlier call for this follow-up has ended the process that ran it. */
  readonly isSuspect: boolean
}

/** How a call of `perform` has ended: with its result as JSON text, or with a failure. */
export type PerformEnd = (
  | { readonly result: string; readonly failure?: undefined }
  | { readonly failure: FollowUpFailure; readonly next?: NextAttempt | undefined }
) & {
  /** Present if the call was given up while its code was running. Resolves when that code has returned, or its process has ended. */
  readonly overrun?: Promise<void> | undefined
}

/** How long an aborted call gets to clean up before its process is ended. */
export const cleanUpMsMax = 500

export interface PerformHost {
  /** Aborts when the owner gives up all of its calls. It then ignores how they end. */
  readonly signal: AbortSignal
  ask(message: QueryMessage): Promise<string>
  /** Present if the command has a rate limit. Await it right before each time that the call's code is run. */
  readonly awaitTurn?: (() => Promise<void>) | undefined
}

/** Runs one call of `perform`, in this process or in another. Never rejects. */
export type PerformRunner = (call: PerformCall, host: PerformHost) => Promise<PerformEnd>

declare module '../std/diagnostics.ts' {
  interface DiagnosticEvents {
    /**
     * `perform` is about to be called in this process. A tracing subscriber may replace `run` with a wrapper, which must
     * call the original once and pass on its result.
     */
    'headrace:perform-call': { readonly call: PerformCall; run: () => Promise<unknown> }
  }
}
