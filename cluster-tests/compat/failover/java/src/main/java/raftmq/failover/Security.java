package raftmq.failover;

import org.apache.rocketmq.remoting.RPCHook;

/** Takes a client's credentials and TLS settings from the environment variables that the {@code raftmq} commands read. */
public final class Security {
    private Security() {
    }

    /**
     * Turns TLS on if RAFTMQ_CLIENT_CA_FILE is set, and has the client verify servers with that CA. RAFTMQ_CLIENT_CERT_FILE and
     * RAFTMQ_CLIENT_KEY_FILE add a client certificate. The client reads these properties once, when its classes are loaded.
     */
    public static void configureTls() {
        if (copy("RAFTMQ_CLIENT_CA_FILE", "tls.client.trustCertPath")) {
            System.setProperty("tls.enable", "true");
            System.setProperty("tls.test.mode.enable", "false");
            System.setProperty("tls.client.authServer", "true");
            copy("RAFTMQ_CLIENT_CERT_FILE", "tls.client.certPath");
            copy("RAFTMQ_CLIENT_KEY_FILE", "tls.client.keyPath");
        }
    }

    /**
     * Returns the client's hook that signs requests with RAFTMQ_CLIENT_TOKEN (NAME:SECRET), or null without a token. The classes
     * are loaded by name, as a 4.x client has them only with the Maven profile {@code acl}.
     */
    public static RPCHook signer() throws ReflectiveOperationException {
        String token = System.getenv("RAFTMQ_CLIENT_TOKEN");
        if (token == null || token.isEmpty()) {
            return null;
        }
        String[] parts = token.split(":", 2);
        Object credentials = Class.forName("org.apache.rocketmq.acl.common.SessionCredentials")
                .getConstructor(String.class, String.class).newInstance(parts[0], parts[1]);
        return (RPCHook) Class.forName("org.apache.rocketmq.acl.common.AclClientRPCHook")
                .getConstructor(credentials.getClass()).newInstance(credentials);
    }

    private static boolean copy(String variable, String property) {
        String value = System.getenv(variable);
        if (value == null || value.isEmpty()) {
            return false;
        }
        System.setProperty(property, value);
        return true;
    }
}
