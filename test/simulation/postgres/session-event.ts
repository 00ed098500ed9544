/** An event in a simulated PostgreSQL session, with enough detail to replay the event on a real server. */
export type SessionEvent = { readonly server: string; readonly session: number; readonly atMs: number } & (
  | { readonly kind: 'asked'; readonly text: string; readonly values: readonly (string | null)[] }
  | { readonly kind: 'answered'; readonly columns: readonly string[]; readonly rows: readonly (string | null)[][] }
  | { readonly kind: 'refused'; readonly code: string }
  /** The implicit transaction of a statement without BEGIN has committed. */
  | { readonly kind: 'committed' }
  | { readonly kind: 'ended' }
)
