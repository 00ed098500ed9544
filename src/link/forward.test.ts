import { expect, it } from 'vitest'
import { HeadraceError } from '../std/errors/errors.ts'
import { type CommandMessage, type Link, operationNames, requestNames } from './contract.ts'
import { callOperation, createOperations, forward } from './forward.ts'

it('forwards each request and operation to the current link, and refuses them all while there is no link', async () => {
  let next: Link | null = null
  const refusal = new HeadraceError('owner-changed')
  const link = {
    identity: null,
    ...forward(() => {
      if (next === null) throw refusal
      return next
    }),
  }
  const { signal } = new AbortController()
  const callAll = (): Promise<unknown>[] => [
    ...requestNames.map((name) => link[name]('first' as never, signal)),
    ...operationNames.map((name) => callOperation(link, name, ['first', signal])),
  ]
  const names = [...requestNames, ...operationNames]

  expect(await Promise.allSettled(callAll())).toEqual(names.map(() => ({ status: 'rejected', reason: refusal })))
  const refused: unknown[] = []
  link.take({} as CommandMessage, { settled: () => {}, kept: () => {}, refused: (error) => refused.push(error) }).keep()
  expect(refused).toEqual([refusal])

  next = {
    ...Object.fromEntries(requestNames.map((name) => [name, async (...args: unknown[]) => [name, ...args]])),
    operations: createOperations(operationNames, async (name, args) => [name, ...args]),
  } as Link
  expect(await Promise.all(callAll())).toEqual(names.map((name) => [name, 'first', signal]))
})
