/** A host and a port, as text and back. */

export interface Address {
  /** That of IPv6 has no brackets. */
  readonly host: string
  readonly port: number
}

/** host:port, with an IPv6 address in brackets. */
export const formatAddress = ({ host, port }: Address): string => `${host.includes(':') ? `[${host}]` : host}:${port}`

/** Reads `host`, `host:port` and `[::1]:port`. Null for anything else. */
export function parseAddress(text: string, defaultPort: number): Address | null {
  const [, inBrackets, name, digits = defaultPort] = /^(?:\[([\da-f:.]+)\]|([\w.-]+))(?::(\d{1,5}))?$/i.exec(text) ?? []
  const [host, port] = [inBrackets ?? name, Number(digits)]
  return host === undefined || port < 1 || port > 65_535 ? null : { host, port }
}
