/**
 * Generates a visit from a seed. A visit is the sequence of writes that a client makes on one connection. It contains
 * ordinary, unusual and corrupted requests, split at arbitrary positions. All strings are latin1.
 */
import { createRandom, type Random } from '../../../src/std/random.ts'

export interface Step {
  readonly piece: string
  /** True if the app responds to all pending requests before the client sends the next piece. */
  readonly awaitsResponse: boolean
}

export interface Visit {
  readonly steps: readonly Step[]
  readonly end: 'stay' | 'half-close' | 'reset'
}

interface Draft {
  line: string
  version: string
  /** The header lines. In a header line, `{}` is a placeholder for the length of the body. */
  fields: string[]
  lineEnd: string
  body: string
  after: string
}

const order = '{"sku":"hot","quantity":1}'
const line = (id: string): string => `{"id":"${id}","input":${order}}\n`
const words = (text: string): string[] => text.split(' ')

export const post = (id: string, more = '', body = order): string =>
  `POST /commands/order.buy HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nIdempotency-Key: ${id}\r\n${more}Content-Length: ${body.length}\r\n\r\n${body}`

const hidden = post('hidden')
const withLength = (field: string, body = order): string => post('a', '', body).replace(/Content-Length: \d+/, field)

/** Requests that two HTTP parsers could interpret differently. */
export const ambiguous: Readonly<Record<string, string>> = {
  'two lengths that agree': post('a', `Content-Length: ${order.length}\r\n`),
  'two lengths that differ': post('a', `content-length: ${order.length}\r\n`, order + hidden),
  'a list of lengths': withLength(`Content-Length: ${order.length}, ${order.length}`),
  'a length with a sign': withLength(`Content-Length: +${order.length}`),
  'a length with a leading zero': withLength(`Content-Length: 0${order.length}`),
  'a length in hexadecimal': withLength(`Content-Length: 0x${order.length.toString(16)}`),
  'a length with an exponent': withLength(`Content-Length: ${order.length / 10}e1`),
  'a length between spaces': withLength(`Content-Length:  ${order.length}  `),
  'a length after a tab': withLength(`Content-Length:\t${order.length}`),
  'a length with a space before its colon': withLength(`Content-Length : ${order.length}`),
  'a length with an underscore': withLength(`Content_Length: ${hidden.length}`, hidden),
  'a length that is too short': withLength(`Content-Length: ${order.length}`, order + hidden),
  'a length that is too long': withLength(`Content-Length: ${order.length + 5}`),
  'a length of zero': withLength('Content-Length: 0', hidden),
  'a length and chunks': post('a', 'Transfer-Encoding: chunked\r\n', `0\r\n\r\n${hidden}`),
  'a length and an unknown coding': post('a', 'Transfer-Encoding: xchunked\r\n'),
  'a length and a folded coding': post('a', 'Transfer-Encoding:\r\n chunked\r\n'),
  'a coding after a line feed': post('a', 'X: y\nTransfer-Encoding: chunked\r\n'),
  'a coding after a carriage return': post('a', 'X: y\rTransfer-Encoding: chunked\r\n'),
  'a folded field': post('a', 'X: y\r\n z\r\n'),
  'a folded length': withLength(`Content-Length:\r\n ${order.length}`),
  'line feeds alone': post('a').replaceAll('\r\n', '\n'),
  'a line feed alone before the body': post('a').replace('\r\n\r\n', '\r\n\n'),
  'a field beyond the header count limit of Node': post(
    'a',
    `${Array.from({ length: 1_100 }, (_, number) => `x${number}:\r\n`).join('')}Cookie: a\r\n`,
  ),
  'a compressed body': post('a', 'Content-Encoding: gzip\r\n'),
  'a repeated parameter': 'GET /queries/stock.left?sku=a&sku=b HTTP/1.1\r\nHost: x\r\n\r\n',
  'a null in a field': post('a', 'X: \0\r\n'),
  'two hosts': post('a', 'Host: y\r\n'),
  'no host': post('a').replace('Host: x\r\n', ''),
  'two keys': post('a', 'Idempotency-Key: b\r\n'),
  'two callers': post('a', 'Authorization: ann\r\nAuthorization: bob\r\n'),
  'a field that a proxy must drop': post('a', 'Connection: content-length\r\n'),
  'a proxy that closes': post('a', 'Proxy-Connection: close\r\n'),
  'a client that closes': post('a', 'Connection: close\r\n') + hidden,
  'a client that waits for 100 Continue': post('a', 'Expect: 100-continue\r\n'),
  'an unknown expectation': post('a', 'Expect: stand-in\r\n'),
  'an upgrade': post('a', 'Connection: upgrade\r\nUpgrade: h2c\r\n') + hidden,
  'HTTP/1.0': post('a').replace('HTTP/1.1', 'HTTP/1.0') + hidden,
  'a request as a body': post('a', '', hidden),
  'a query with a request as its body': `GET /queries/stock.left HTTP/1.1\r\nHost: x\r\nContent-Length: ${hidden.length}\r\n\r\n${hidden}`,
  'a query whose body has not arrived': 'GET /queries/stock.left HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n',
  'a query and an order': `GET /queries/stock.left HTTP/1.1\r\nHost: x\r\n\r\n${hidden}`,
  'a leading line break': `\r\n${post('a')}`,
  'a trailing line break': `${post('a')}\r\n`,
  'a pipeline': post('a') + post('b') + post('c'),
  'a truncated pipeline': post('a') + post('b').slice(0, 60),
  'a pipeline that ends with invalid data': `${post('a')}nonsense\r\n\r\n`,
}

const likely: Readonly<Record<string, readonly string[]>> = {
  Host: ['', 'x:80', 'a b', 'x, y', '/', 'user@x'],
  'Content-Type': [
    ...['application/json', 'application/x-ndjson'].flatMap((type) =>
      ['', ' ', ';', '; charset=utf-8', ';charset=UTF-8', '; charset=latin1', 'x'].map((rest) => type + rest),
    ),
    ...words('Application/JSON APPLICATION/X-NDJSON text/plain '),
  ],
  'Content-Length': [...words('{} 0{} +{} -{} {},{} 0x10 1e1 {}.0 \t{} 0 3 300 99999999999999999999 '), ' {} ', '{} {}'],
  'Idempotency-Key': ['', '""', '"k"', '"k', 'a b', 'a,b', 'a, a', '.', '..', 'a/b?c', 'x'.repeat(129), '\xe9'],
  Authorization: words('ann bob slow stranger '),
  Prefer: ['respond-async', 'wait=1', 'wait=0', 'wait="2"', 'respond-async, wait=1', 'wait=-1', 'return=minimal', ''],
  Connection: ['close', 'keep-alive', 'Keep-Alive', 'keep-alive, close', 'upgrade', '', 'te', 'keep-alive,'],
  'Proxy-Connection': words('close keep-alive upgrade x'),
  'Transfer-Encoding': ['chunked', 'identity', 'gzip, chunked', 'xchunked', ''],
  'Content-Encoding': words('identity gzip Identity '),
  Expect: words('100-continue x '),
  Upgrade: words('h2c websocket '),
  'Headrace-Tenant': words('default other '),
  traceparent: ['00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01', 'x'],
}
const names = [
  ...words('Keep-Alive TE Trailer X-Forwarded-For Via Cookie Set-Cookie Accept Accept-Version Accept-Encoding User-Agent Range If-Match'),
  ...words('X-HTTP-Method-Override HTTP2-Settings Date __proto__ constructor toString x_y X.y X! 0 '),
  ...['X y', ' X'],
]
const values = [
  ...words('a \ta\t "q" close chunked 0 -1 a,b;c=d \xe4 a\x01b a\x7f a\0 %00 */* 1.0.0 a\rb a\nb '),
  ...[' ', ' a b ', ...[300, 880, 3_500, 17_000].map((length) => 'x'.repeat(length))],
]
/** The command names. The fake app in `both-paths.ts` responds differently to each name. */
export const commands = words('order.buy order.fail order.limited order.invalid order.stop order.defect order.long')
const requestLines = [
  ...words('GET PUT post BREW OPTIONS HEAD').flatMap((method) => [`${method} /commands/order.buy`, `${method} /queries/stock.left`]),
  ...words('none ORDER.BUY __proto__ _ - . .. order.buy/ order%2ebuy % order.buy?a=1 order.buy#a order.buy;a \xe4 ').flatMap((name) => [
    `POST /commands/${name}`,
    `GET /queries/${name}`,
  ]),
  ...[64, 65, 101].map((length) => `POST /commands/${'x'.repeat(length)}`),
  ...words('http://x/commands/order.buy //commands/order.buy /Commands/order.buy /commands /queries/stock.left').map(
    (url) => `POST ${url}`,
  ),
  ...['OPTIONS *', 'GET /livez', 'GET /nothing', 'CONNECT x:1', 'POST  /commands/order.buy', 'POST\t/commands/order.buy'],
]
const parameters = words(
  'sku=a sku=b a=1 a= a =a a=b=c 0=1 7=x a=b+c a=%20 a=%2B a=%26 a=%C3%A4 a=%E4 a=%F0%9F%98%80 a=%ED%A0%80 a=%C0%80 a=%00 a=% a=%z1 a=%2 a=%25 a=~*-_. a+b=1 a%20b=1 a[]=1 a=1;b=2 a=? __proto__=1 constructor=1 $json=a $json=a,sku $list=sku $list=__proto__ $list=, $input=1 $input=%7B%7D %24json=a $=1 a=$, ',
)
const bodies = [
  ...words('{} [] null 1 "" {"sku" {"__proto__":1} 1e999 \0 "h\xe4t" "h\xc3\xa4t" "\xf0\x9f\x98\x80" \xff\xfe1\0 '),
  ...[' ', `${order}\n`, `\xef\xbb\xbf${order}`, '[['.repeat(40), `1a\r\n${order}\r\n0\r\n\r\n`, hidden],
  ...[1_998, 1_999, 5_000, 70_000].map((length) => `"${'y'.repeat(length)}"`),
]
const bulkLines = [
  ...words('\n \r\n {\n [\n 1\n {"id":"a"}\n {"id":"b","input":"\xc3\xa4"}\r\n {"id":"c","input":1}'),
  `${'x'.repeat(600)}\n`,
]

function plain(random: Random): Draft {
  const fields = ['Host: x', ...(random.chance(0.5) ? [`Authorization: ${random.pick(words('ann ann bob slow stranger'))}`] : [])]
  const draft = { version: 'HTTP/1.1', lineEnd: '\r\n', after: '' }
  const id = (): string => `k${random.int(1_000)}`
  const some = (most: number, make: () => string): string[] => Array.from({ length: random.int(most + 1) }, make)
  if (random.chance(0.2)) {
    const search = some(3, () => random.pick(parameters)).join('&')
    const name = random.chance(0.8) ? 'stock.left' : 'stock.broken'
    return { ...draft, line: `GET /queries/${name}${search === '' ? '' : `?${search}`}`, fields, body: '' }
  }
  const head = { ...draft, line: `POST /commands/${random.chance(0.7) ? 'order.buy' : random.pick(commands)}` }
  if (random.chance(0.7))
    return { ...head, fields: [...fields, 'Content-Type: application/json', `Idempotency-Key: ${id()}`, 'Content-Length: {}'], body: order }
  const body = some(random.pick([3, 3, 40]), () => (random.chance(0.85) ? line(id()) : random.pick(bulkLines))).join('')
  return { ...head, fields: [...fields, 'Content-Type: application/x-ndjson', 'Content-Length: {}'], body }
}

function changeField({ fields }: Draft, random: Random): void {
  const name = random.pick(random.chance(0.6) ? Object.keys(likely) : names)
  const value = random.pick((Object.hasOwn(likely, name) && random.chance(0.8) ? likely[name] : undefined) ?? values)
  const spelt = random.pick([name, name, name, name.toLowerCase(), name.toUpperCase()])
  const field = `${spelt}${random.pick([': ', ': ', ': ', ': ', ': ', ':', ':  ', ' : ', ':\t', ''])}${value}`
  const same = fields.findIndex((each) => each.toLowerCase().startsWith(`${name.toLowerCase()}:`))
  if (same >= 0 && random.chance(0.75)) fields[same] = field
  else fields.splice(random.int(fields.length + 1), 0, field)
}

const changes: readonly ((draft: Draft, random: Random) => unknown)[] = [
  ...Array.from({ length: 12 }, () => changeField),
  ({ fields }, random) => fields.splice(random.int(fields.length + 1), 1),
  ({ fields }, random) => fields.push(fields[random.int(fields.length + 1)] ?? 'a: b'),
  ({ fields }, random) => fields.splice(random.int(fields.length + 1), 0, random.pick([' folded', '\tfolded', 'no colon', ':', 'a:'])),
  ({ fields }, random) => fields.unshift(...Array.from({ length: random.pick([50, 96, 97, 1_100]) }, (_, number) => `X${number}:`)),
  (draft, random) => Object.assign(draft, { fields: random.shuffle(draft.fields) }),
  (draft, random) => Object.assign(draft, { line: random.pick(requestLines) }),
  (draft, random) => Object.assign(draft, { line: random.pick(requestLines) }),
  (draft, random) => Object.assign(draft, { version: random.pick(words('HTTP/1.0 HTTP/1.2 HTTP/2.0 http/1.1 HTTP/11 ')) }),
  (draft, random) => Object.assign(draft, { body: random.pick(bodies) }),
  (draft, random) => Object.assign(draft, { body: random.pick(bodies) }),
  (draft, random) => Object.assign(draft, { after: random.pick(['\r\n', '\n', '\r', ' ', 'x', '\0', '\r\n\r\n', order]) }),
  (draft, random) => Object.assign(draft, { lineEnd: random.pick(['\n', '\r', '\r\r\n', '\n\r']) }),
]

/** Returns a random request, and any extra bytes that follow it on the connection. */
function request(random: Random): string[] {
  if (random.chance(0.02)) return [random.pick(Object.values(ambiguous))]
  const draft = plain(random)
  for (let left = random.pick([0, 0, 0, 0, 1, 1, 1, 2, 4]); left > 0; left--) random.pick(changes)(draft, random)
  const { line, version, fields, lineEnd, body, after } = draft
  const text = [`${line} ${version}`, ...fields.map((field) => field.replaceAll('{}', String(body.length))), '', body].join(lineEnd)
  return [random.chance(0.1) ? damaged(text, random) : text, after]
}

/** Returns `text` with one random byte inserted, deleted or replaced. */
function damaged(text: string, random: Random): string {
  const at = random.int(Math.min(text.length, 200))
  const byte = random.chance(0.5) ? String.fromCharCode(random.int(256)) : random.pick([...'\r\n :\t'])
  return text.slice(0, at) + random.pick([byte, byte, '']) + text.slice(at + random.int(2))
}

export function visitOf(seed: number): Visit {
  const random = createRandom(seed)
  const pieces: string[] = []
  for (const text of Array.from({ length: random.pick([1, 1, 2, 3, 6]) }, () => request(random)).flat()) {
    const cuts = Array.from({ length: random.pick([0, 0, 0, 0, 0, 0, 0, 1, 3]) }, () => random.int(text.length + 1)).sort((a, b) => a - b)
    const [first = '', ...rest] = [0, ...cuts].map((from, index) => text.slice(from, cuts[index]))
    pieces.push((random.chance(0.1) ? (pieces.pop() ?? '') : '') + first, ...rest)
  }
  return {
    steps: pieces.filter((piece) => piece !== '').map((piece) => ({ piece, awaitsResponse: random.chance(0.85) })),
    end: random.pick(['stay', 'stay', 'stay', 'half-close', 'reset']),
  }
}
