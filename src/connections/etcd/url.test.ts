import { expect, it } from 'vitest'
import { parseUrl } from './url.ts'

it('parses the members, the user and the password from a URL', () => {
  const { members, account } = parseUrl('etcd://app:p%40ss:w,rd@one,10.0.0.2:2479,[::1]:1/\n')
  expect(members).toEqual([
    { host: 'one', port: 2379, address: 'one:2379', tls: null },
    { host: '10.0.0.2', port: 2479, address: '10.0.0.2:2479', tls: null },
    { host: '::1', port: 1, address: '[::1]:1', tls: null },
  ])
  expect(account).toEqual({ user: 'app', password: 'p@ss:w,rd' })
})

it("verifies each member's certificate against that member's host name", () => {
  expect(parseUrl('etcd://one,two?sslmode=require').members.map(({ tls }) => tls)).toMatchObject([
    { servername: 'one', rejectUnauthorized: true },
    { servername: 'two', rejectUnauthorized: true },
  ])
})

it.each([
  ['https://app:s3cret@one', 'option-invalid'],
  ['etcd://', 'option-invalid'],
  ['etcd://app:s3cret@one,', 'option-invalid'],
  ['etcd://app:s3cret@one:70000', 'option-invalid'],
  ['etcd://app:s3cret@one/path', 'option-invalid'],
  ['etcd://app:s3cret', 'option-invalid'],
  ['etcd://s3cret@one', 'option-invalid'],
  ['etcd://s3cret:1#2@one', 'option-invalid'],
  ['etcd://app:1?s3cret@one', 'option-unknown'],
  ['etcd://app:s3cret@one?sslmod=require', 'option-unknown'],
  [`etcd://${Array(17).fill('one').join()}`, 'option-invalid'],
])('refuses %s without showing the password', (url, code) => {
  expect(() => parseUrl(url)).toThrow(expect.objectContaining({ code, message: expect.not.stringContaining('s3cret') }))
})
