/** Parses and formats network addresses that consist of a host and a port. */

export interface Address {
  /** A host name or an IP address. An IPv6 address has no brackets. */
  readonly host: string
  readonly port: number
}

export const formatAddress = ({ host, port }: Address): string => `${host.includes(':') ? `[${host}]` : host}:${port}`

/** Parses `host`, `host:port` or `[::1]:port`. Returns null for any other format. */
export function parseAddress(text: string, defaultPort: number): Address | null {
  const [, inBrackets, name, digits = defaultPort] = /^(?:\[([\da-f:.]+)\]|([\w.-]+))(?::(\d{1,5}))?$/i.exec(text) ?? []
  const [host, port] = [inBrackets ?? name, Number(digits)]
  return host === undefined || port < 1 || port > 65_535 ? null : { host, port }
}
