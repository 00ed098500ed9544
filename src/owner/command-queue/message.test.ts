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

test('refuses invalid JSON, and reports the line and column', () => {
  expect(() => read('{"a":None}')).toThrow('The body is not JSON at line 1, column 6: None')
  expect(() => read('1', "{'id':1}")).toThrow("The header 'caller' is not JSON at line 1, column 2: a single quote")
  expect(parseMessageBody(message('[1,]'))).toEqual({ malformed: expect.stringContaining('column 3: a trailing comma') as string })
})
