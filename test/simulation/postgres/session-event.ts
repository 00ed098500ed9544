/** What happens in a session, as a real server can be made to do it again. */
export type SessionEvent = { readonly server: string; readonly session: number; readonly atMs: number } & (
  | { readonly kind: 'asked'; readonly text: string; readonly values: readonly (string | null)[] }
  | { readonly kind: 'answered'; readonly columns: readonly string[]; readonly rows: readonly (string | null)[][] }
  | { readonly kind: 'refused'; readonly code: string }
  /** A statement without BEGIN has been committed. */
  | { readonly kind: 'committed' }
  | { readonly kind: 'ended' }
)
