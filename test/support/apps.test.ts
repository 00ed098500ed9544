/** Tests that a test hears only the diagnostic events that concern it. */
import { expect, it } from 'vitest'
import { deferred } from '../../src/std/async/deferred.ts'
import { publish } from '../../src/std/diagnostics.ts'
import { collectEvents, nextEvent } from './apps.ts'

let abandonedWork = deferred<void>()

it.each(['first', 'second'])('the %s test ignores the events of work that an earlier test left running', async (name) => {
  const notify = (message: string) => publish('headrace:notice', () => ({ app: 'shop', level: 'info', message }))
  const [all, next] = [collectEvents('headrace:notice'), nextEvent('headrace:notice')]
  abandonedWork.resolve()
  await abandonedWork.promise
  notify(name)
  expect(all).toMatchObject([{ message: name }])
  expect(await next).toMatchObject({ message: name })

  abandonedWork = deferred<void>()
  void abandonedWork.promise.then(() => notify('late'))
})
