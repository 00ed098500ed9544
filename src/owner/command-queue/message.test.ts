/** Tests the parsing of commands that other programs publish to the queue. */
import { expect, test } from 'vitest'
import type { QueueMessage } from '../../components/queue/contract.ts'
import { parseMessageBody } from '../../components/queue/message.ts'
import { parseCommand } from './message.ts'

const message = (body: string, caller = ''): QueueMessage =>
  ({ id: 'm', headers: { type: 'a.b', caller }, body, malformed: null }) as unknown as QueueMessage
const read = (body: string, caller?: string) => parseCommand(message(body, caller), { jsonDepthMax: 8 })

test('ignores a byte order mark', () => {
  expect(read('\ufeff{"a":1}\r\n', '\ufeff"ann"')).toEqual(read('{"a":1}', '"ann"'))
  expect(parseMessageBody(message('\ufeff{"a":1}'))).toEqual({ value: { a: 1 } })
})

test('refuses invalid JSON, and names the part of the message', () => {
  expect(() => read('{"a":None}')).toThrow('The body is not JSON.')
  expect(() => read('1', "{'id':1}")).toThrow("The header 'caller' is not JSON at position 1.")
  expect(parseMessageBody(message('[1,]'))).toEqual({ malformed: 'The body is not JSON.' })
})
