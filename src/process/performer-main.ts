/**
 * The entry point of a performer process. It calls the `perform` functions of the app, so that this code cannot block
 * or end the owner. The owner process starts it (`performers.ts`).
 */
import { performLimitsOf } from '../app/perform.ts'
import type { PerformHost } from '../link/perform-contract.ts'
import { deserializeError } from '../link/protocol.ts'
import { callPerform } from '../owner/follow-ups/perform-call.ts'
import { detach } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { suppressPermissionWarnings } from '../std/os/permission-warnings.ts'
import { handleUnhandledRejections, runAsChild } from './child-runtime.ts'
import { type LaunchConfig, loadConfiguredApp } from './launch-config.ts'
import { type FromPerformer, groupedSender, performerTickMs, type ToPerformer } from './performer-messages.ts'

/** A timer that is this late shows that some code has blocked the event loop. */
const blockedMsMin = 100
/** A timeout is the call's own fault unless the event loop was blocked for more than this share of it. */
const blockedShareMax = 0.25

runAsChild<LaunchConfig>(async ({ queue: _, ...app }, { forwardLogs }) => {
  suppressPermissionWarnings()
  const { definition } = await loadConfiguredApp(app)
  forwardLogs(definition.name)
  handleUnhandledRejections(definition.name)
  const lifetime = new Lifetime(() => new HeadraceError('stopping'))
  // This process also exits when its owner has died. The calls then get their abort signal, but no further time.
  process.once('exit', () => lifetime.end())
  const send = groupedSender<FromPerformer>((messages) => process.send?.({ kind: 'messages', messages }))
  const queries = new Map<number, PromiseWithResolvers<string>>()
  let lastQuery = 0
  let [blockedMs, tickAt] = [0, performance.now()]
  const measureBlocked = (): number => {
    const now = performance.now()
    if (now - tickAt - performerTickMs > blockedMsMin) blockedMs += now - tickAt - performerTickMs
    tickAt = now
    return blockedMs
  }
  lifetime.every(performerTickMs, 'busy', () => {
    measureBlocked()
    send({ kind: 'heartbeat' })
  })

  const run = async ({ number, call }: ToPerformer & { kind: 'call' }): Promise<void> => {
    const ask: PerformHost['ask'] = (message) => {
      const result = Promise.withResolvers<string>()
      queries.set(++lastQuery, result)
      send({ kind: 'query', call: number, number: lastQuery, message })
      return result.promise
    }
    const blockedBefore = measureBlocked()
    const { overrun, ...end } = await callPerform(definition, call, { signal: lifetime.signal, ask })
    const { timeoutMs } = performLimitsOf(call.command, definition.commands.get(call.command)?.options.performOptions)
    send({
      kind: 'end',
      number,
      end,
      wasBlocked: measureBlocked() - blockedBefore > blockedShareMax * timeoutMs,
      overruns: overrun !== undefined,
    })
    if (overrun === undefined) return
    await overrun
    send({ kind: 'returned', number })
  }

  process.on('message', ({ messages = [] }: { readonly messages?: readonly ToPerformer[] }) => {
    for (const message of messages) {
      if (message.kind === 'call') detach(lifetime.track(run(message)))
      else {
        if (message.error === undefined) queries.get(message.number)?.resolve(message.result)
        else queries.get(message.number)?.reject(deserializeError(message.error))
        queries.delete(message.number)
      }
    }
  })
  return { stop: () => lifetime.close() }
})
