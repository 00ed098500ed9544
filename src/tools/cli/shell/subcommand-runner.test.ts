import { expect, it } from 'vitest'
import { withoutPasswords } from './subcommand-runner.ts'
import { suggestCommand } from '../queue/suggested-commands.ts'

it.each([
  'postgres://app:hunter2@db/shop',
  'postgres://app@server:hunter2@db/shop',
  'postgres://app:a@hunter2@db/shop',
  'postgres://db/shop?user=app&password=hunter2&sslmode=require',
  'postgres://db/shop?sslpassword=hunter2',
  'postgres://db/shop?ssl={"passphrase":"hunter2"}',
  'postgres://app:123 hunter2@db/shop',
  'postgres://app:a@b hunter2@db/shop',
  "postgres://db/shop?password=my'hunter2",
  'postgres://db/shop?sslmode={"passphrase":"hunter2"}',
])('error messages and suggested commands hide the password in %s', (url) => {
  expect(withoutPasswords(`unknown option '--ulr=${url}'`, [`--ulr=${url}`])).not.toContain('hunter2')
  expect(suggestCommand({ url }, 'mail', ['redrive'])).not.toContain('hunter2')
})

it.each(['host=db password=hunter2', 'postgres://app:my?hunter2@db/shop', 'postgres://app:1/hunter2@db'])(
  'error messages hide the password in %s, which is not a valid URL',
  (text) => {
    expect(withoutPasswords(text)).not.toContain('hunter2')
  },
)

it('a URL without a password is shown unchanged', () => {
  const url = 'postgres://app@db:5432/shop?ssl={"rejectUnauthorized":true}&sslkey=client.key'
  expect(withoutPasswords(url)).toBe(url)
  const words = 'Cannot reach http://127.0.0.1:8080: see node_modules/@scope/x'
  expect(withoutPasswords(words)).toBe(words)
  expect(suggestCommand({ url: 'sqlite:/tmp/a#1/q.sqlite' }, 'mail', ['redrive'])).toContain('/tmp/a#1/q.sqlite')
  expect(suggestCommand({ url: 'postgres://db:5432/shop?user=me@corp' }, 'mail', ['redrive'])).toContain('db:5432/shop?user=me@corp')
})
