import { expect, it } from 'vitest'
import { withoutPasswords } from './action.ts'
import { command } from './queues/command.ts'

it.each([
  'postgres://app:hunter2@db/shop',
  'postgres://app@server:hunter2@db/shop',
  'postgres://app:a@hunter2@db/shop',
  'postgres://db/shop?user=app&password=hunter2&sslmode=require',
  'postgres://db/shop?sslpassword=hunter2',
  'postgres://db/shop?ssl={"passphrase":"hunter2"}',
  'host=db password=hunter2',
])('no message and no proposed command shows the password of %s', (url) => {
  expect(withoutPasswords(`unknown option '--ulr=${url}'`)).not.toContain('hunter2')
  expect(command({ url }, 'mail', ['redrive'])).not.toContain('hunter2')
})

it('a url without a password is shown whole', () => {
  const url = 'postgres://app@db:5432/shop?ssl={"rejectUnauthorized":true}&sslkey=client.key'
  expect(withoutPasswords(url)).toBe(url)
})
