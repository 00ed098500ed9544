import { expect, it } from 'vitest'
import { HeadraceError } from '../std/errors/errors.ts'
import { type CommandMessage, type Link, operationNames, requestNames } from './contract.ts'
import { operate, operationsBy, passOn } from './forward.ts'

it('passes each request and operation to the link of that moment, and refuses all of them while there is none', async () => {
  let next: Link | null = null
  const refusal = new HeadraceError('owner-changed')
  const link = {
    identity: null,
    ...passOn(() => {
      if (next === null) throw refusal
      return next
    }),
  }
  const { signal } = new AbortController()
  const askAll = (): Promise<unknown>[] => [
    ...requestNames.map((name) => link[name]('first' as never, signal)),
    ...operationNames.map((name) => operate(link, name, ['first', signal])),
  ]
  const names = [...requestNames, ...operationNames]

  expect(await Promise.allSettled(askAll())).toEqual(names.map(() => ({ status: 'rejected', reason: refusal })))
  const refused: unknown[] = []
  link.take({} as CommandMessage, { settled: () => {}, kept: () => {}, refused: (error) => refused.push(error) }).keep()
  expect(refused).toEqual([refusal])

  next = {
    ...Object.fromEntries(requestNames.map((name) => [name, async (...given: unknown[]) => [name, ...given]])),
    operations: operationsBy(operationNames, async (name, given) => [name, ...given]),
  } as Link
  expect(await Promise.all(askAll())).toEqual(names.map((name) => [name, 'first', signal]))
})
