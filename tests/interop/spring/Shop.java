package shop;

import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.core.env.Environment;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Shows what Spring Cloud Consul has read from the agent. */
@SpringBootApplication
@RestController
public class Shop {
  private final DiscoveryClient discovery;
  private final Environment environment;

  public Shop(DiscoveryClient discovery, Environment environment) {
    this.discovery = discovery;
    this.environment = environment;
  }

  @GetMapping("/greeting")
  String greeting() {
    return environment.getProperty("greeting");
  }

  @GetMapping("/stock")
  List<String> stock() {
    return discovery.getInstances("stock").stream().map(found -> found.getUri().toString()).toList();
  }

  public static void main(String[] arguments) {
    SpringApplication.run(Shop.class, arguments);
  }
}
