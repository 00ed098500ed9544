/** Defines a saga and a TCC transaction that each use three services. The input of a run can name one service that will refuse its call. */
import { defineSaga, defineTcc } from '../../../dist/components/transaction/index.js'
import { z } from 'zod'
import { callService, type Service, type Step } from './calls.ts'

export const branches = ['a', 'b', 'c'] as const
type Name = (typeof branches)[number]

const input = z.object({ refuses: z.string() })
const limits = { retriesMax: 3, retryBaseMs: 50, retryMaxMs: 500, timeoutMs: 1_000 }
const finishLimits = { ...limits, retriesMax: 10, retryMaxMs: 1_000 }

export function definitionsOf(services: readonly Service[]) {
  const call = (step: Step & { readonly input: z.infer<typeof input> }): Promise<unknown> => {
    const index = branches.indexOf(step.branch as Name)
    // The final step of the saga has no dedicated service, so it calls the first service.
    const service = services[index < 0 ? 0 : index] as Service
    return callService(service, step, step.input.refuses === step.branch)
  }
  const step = { ...limits, do: call, undo: call, undoLimits: finishLimits }
  const participant = { try: call, confirm: call, cancel: call, tryLimits: limits, finishLimits }
  return {
    trip: defineSaga('trip', {
      input,
      steps: (saga) =>
        saga
          .step('a', step)
          .group((both) => both.step('b', step).step('c', step))
          .step('last', { ...finishLimits, do: call, final: true }),
    }),
    order: defineTcc('order', {
      input,
      participants: (tcc) => tcc.participant('a', participant).participant('b', participant).participant('c', participant),
    }),
  }
}
