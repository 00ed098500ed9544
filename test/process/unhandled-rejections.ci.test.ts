/** Tests unhandled promise rejections in the code of an app. Only the command that caused a rejection may fail because of it. */
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, expect, test } from 'vitest'
import { get, type Node, post, startNode, temporaryFolder } from '../cli/headrace.ts'
import { partsOf } from './processes.ts'

const folder = temporaryFolder()
let node: Node
let owners: number[]
beforeAll(async () => {
  node = await startNode(fileURLToPath(new URL('unhandled-rejections.mjs', import.meta.url)), folder.path)
  owners = partsOf(node.child.pid as number, 'owner')
})
afterAll(async () => {
  await node.stop()
  folder.drop()
})

const send = (name: string, id: string, input: object = {}): ReturnType<typeof post> => post(node.url, name, id, input)

test.each([
  ['the schema of another command', 'checked', 500],
  ['a handler that has already returned', 'leaves', 200],
])('a command does not fail because of an unhandled rejection from %s', async (_source, other, status) => {
  for (const round of ['first', 'second', 'third'].map((name) => `${name}-${other}`)) {
    const left = other === 'leaves' ? await send(other, round, { round }) : null
    const slow = send('slow', round, { round })
    expect(left ?? (await send(other, round, { round }))).toMatchObject({ status })
    expect(await slow).toMatchObject({ status: 200, body: { status: 'committed' } })
  }
})

test('a command that causes an unhandled rejection becomes a dead letter, and other commands are not affected', async () => {
  const responses = await Promise.all([send('half', 'half'), ...Array.from({ length: 8 }, (_, n) => send('none', String(n)))])
  expect(responses.map(({ body }) => body['code'])).toEqual(['handler-failed', ...Array.from({ length: 8 }, () => 'no')])
  const { deadLetters } = (await get(`${node.url}/admin/dead-letters`)).body
  expect(deadLetters).toMatchObject([{ id: 'half', message: 'the other half' }])
})

test('a command that fails and also causes an unhandled rejection does not crash the owner', async () => {
  for (const id of ['one', 'two']) expect((await send('both', id)).body['code']).toBe('handler-failed')
  expect(await send('none', 'after')).toMatchObject({ body: { code: 'no' } })
  expect(partsOf(node.child.pid as number, 'owner')).toEqual(owners)
})
