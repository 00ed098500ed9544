import java.util.Map;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.CreateTopicPolicy;

/** Refuses small segments, as Confluent Cloud does, and every topic whose name begins with "forbidden". */
public class SegmentPolicy implements CreateTopicPolicy {
  public void validate(RequestMetadata request) {
    String bytes = request.configs().get("segment.bytes");
    if (bytes != null && Long.parseLong(bytes) < 52_428_800) throw new PolicyViolationException("segment.bytes is too small.");
    if (request.topic().startsWith("forbidden")) throw new PolicyViolationException("Ask the platform team.");
  }

  public void configure(Map<String, ?> settings) {}

  public void close() {}
}
